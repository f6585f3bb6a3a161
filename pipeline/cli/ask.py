"""`reel3d ask`: answers questions about a run with a vision-language model."""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.markup import escape

from pipeline.api import open as open_run
from pipeline.ask import ask, prompt_for, summarize
from pipeline.config import alone
from pipeline.contract import Context, Event, Warn
from pipeline.contract.chat import find_chat
from pipeline.contract.stage import CHAT
from pipeline.errors import UsageError
from pipeline.machine import cpu_count
from pipeline.search import so_far

__all__ = ["add_ask"]

ASK_HELP = """\
examples:
  reel3d ask runs/kitchen "Who opened the door, and when?"
  reel3d ask runs/kitchen --summary > kitchen.json
  reel3d ask runs/kitchen "What is on the table?" chat.model=openai chat.name=gpt-5-mini
  reel3d ask runs/kitchen "What is on the table?" chat.model=openai chat.name=qwen3-vl --dry-run

By default, the model runs on this computer. chat.model=openai takes any server with that API, at
OPENAI_BASE_URL, and chat.model=anthropic one at ANTHROPIC_BASE_URL; the keys are OPENAI_API_KEY and
ANTHROPIC_API_KEY. They receive the events, the times and some pictures, but never the video:
--dry-run prints the whole request instead of sending it. `reel3d options chat` lists the options.

With the server's prices, the cost is estimated before anything is sent, and can be limited:
chat.input_usd=0.25 chat.output_usd=2 (of a million tokens) chat.most_usd=0.05 (a request).
"""


def add_ask(commands: Any) -> None:
    """Add the command to the parser's subcommands."""
    command = commands.add_parser(
        "ask",
        help="have a vision-language model answer a question",
        epilog=ASK_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    command.add_argument("folder", type=Path, metavar="RUN", help="a run folder")
    command.add_argument(
        "words", nargs="*", metavar="QUESTION|chat.option=value", help="what to ask; the model"
    )
    command.add_argument("--summary", action="store_true", help="print scenes and things as JSON")
    command.add_argument(
        "--pictures", type=int, default=6, metavar="N", help="most pictures to show the model"
    )
    command.add_argument("--dry-run", action="store_true", help="print the request, send nothing")
    command.set_defaults(command=_ask)


def _ask(options: argparse.Namespace, console: Console) -> int:
    """Print the answer; return the exit code."""
    overrides = [word for word in options.words if word.startswith(f"{CHAT}.") and "=" in word]
    question = " ".join(word for word in options.words if word not in overrides).strip()
    if bool(question) == options.summary:
        raise UsageError('ask a question, such as "Who opened the door?", or take --summary')
    if not 0 <= options.pictures <= 50:
        raise UsageError(f"--pictures must be between 0 and 50, got {options.pictures}")

    def hear(event: Event) -> None:
        if isinstance(event, Warn):
            console.print(f"[yellow]![/] {escape(event.text)}", soft_wrap=True)

    choice = alone(CHAT, "transformers", overrides)
    context = Context(threads=cpu_count(), report=hear)
    model = find_chat(choice.model)(choice.options, context)
    run = open_run(options.folder, or_running=True)
    for note in so_far([run]):
        hear(Warn(text=note))
    prompt, known = prompt_for(run, question, options.pictures)
    request = model.request(prompt)
    cost_usd = model.cost_usd(prompt)
    price = "" if cost_usd is None else f" (up to ${cost_usd:.2g} with the answer)"
    size = sum(len(jpeg) for _, jpeg in prompt.pictures) / 1e3
    console.print(
        f"{len(prompt.pictures)} pictures ({size:.0f} kB) and {len(prompt.text)} letters, about "
        f"{model.tokens(prompt):,} tokens{price}, for {escape(request['address'])}",
        soft_wrap=True,
    )
    if options.dry_run:
        print(json.dumps(request["body"], ensure_ascii=False))
        return 0
    if options.summary:
        print(summarize(model, prompt, known).model_dump_json(indent=1))
        return 0
    reply = ask(model, prompt, known)
    print(reply.text)
    for note in reply.notes:
        console.print(f"[yellow]–[/] {escape(note)}", soft_wrap=True)
    return 0
