"""The command `reel3d`: one file of this folder for each subcommand.

Exit codes: 0 success · 2 invalid command, configuration or output folder · 3 unusable source ·
4 finished, but some results are missing (each is listed) · 130 interrupted · 1 a bug.
"""

from __future__ import annotations

import argparse
import sys
import traceback
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import NoReturn

from rich.console import Console
from rich.markup import escape

from pipeline.cli.argument_types import priority, share
from pipeline.cli.doctor import doctor_command
from pipeline.cli.list_options import options_command
from pipeline.cli.run import (
    RUN_HELP,
    run_command,
)
from pipeline.cli.shared_options import add_license_option, add_log_options, add_runner_options
from pipeline.cli.standard_streams import discard
from pipeline.config import presets
from pipeline.errors import Reel3dError, UsageError
from pipeline.machine import exhausted
from pipeline.renamed import check_flag
from pipeline.telemetry import LogSettings, configure
from pipeline.version import version
from pipeline.weights import accept

__all__ = ["main"]

INTERRUPTED = 130
ALWAYS = ("run", "options", "doctor")
OTHERS = (
    *("view", "watch", "render", "export", "search", "ask"),
    *("label", "serve", "index", "jobs", "plan", "models"),
)
"""Subcommands defined in a file of the same name, which is imported only if it is needed."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}; see '{self.prog} --help'")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; return the exit code."""
    console = Console(stderr=True, highlight=False)
    words = list(sys.argv[1:] if arguments is None else arguments)
    try:
        options = _parse(words)
        for license in getattr(options, "licenses", ()):
            accept(license)
        configure(LogSettings(form=options.log_format, level=options.log_level))
        return options.command(options, console)
    except Reel3dError as error:
        console.print(f"[bold red]reel3d:[/] {escape(str(error))}", soft_wrap=True)
        return error.exit_code
    except KeyboardInterrupt:
        more = "; the same command with --resume finishes the run" if words[:1] == ["run"] else ""
        console.print(f"reel3d: interrupted{more}")
        return INTERRUPTED
    except BrokenPipeError:
        # The reader of the output has exited; a second failure on flushing would only confuse.
        discard(sys.stdout)
        return 0
    except Exception as error:
        if limit := exhausted(error):
            console.print(f"[bold red]reel3d:[/] {limit}", soft_wrap=True)
            return UsageError.exit_code
        console.print(escape(traceback.format_exc()), soft_wrap=True)
        console.print(f"[bold red]reel3d {version()}: this is a bug[/]; please report the above")
        return 1


def _parser(command: str) -> _Parser:
    """Return a parser for one subcommand, or for all of them if `command` is not a known one."""
    parser = _Parser(
        prog="reel3d",
        description="Turns video into what happened in it and the place it happened in.",
    )
    parser.add_argument("--version", action="version", version=f"reel3d {version()}")
    commands = parser.add_subparsers(metavar="COMMAND", required=True)

    run_ = commands.add_parser(
        "run",
        help="turn videos or folders of images into run folders",
        epilog=RUN_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    run_.add_argument(
        "words",
        nargs="+",
        metavar="SOURCE|step.option=value",
        help="video files, folders or 'globs' of images; options of the stages",
    )
    run_.add_argument("--out", type=Path, help="run folder (default: runs/<name of the source>)")
    preset = run_.add_mutually_exclusive_group()
    preset.add_argument("--preset", default="default", help=f"one of {', '.join(presets())}")
    preset.add_argument("--config", type=Path, help="YAML file; a run's config.yaml repeats it")
    run_.add_argument(
        "--resume", action="store_true", help="do only what is missing or what options outdate"
    )
    run_.add_argument("--quiet", action="store_true", help="print the run folder and errors only")
    add_runner_options(run_, "this process (default), or Ray actors on this machine or a cluster")
    run_.add_argument(
        "--priority",
        type=priority,
        default=0,
        metavar="N",
        help="higher goes first on a shared cluster",
    )
    run_.add_argument(
        "--share",
        type=share,
        default=1.0,
        metavar="0..1",
        help="most of a shared cluster that this run may take",
    )
    add_license_option(run_)
    run_.set_defaults(command=run_command, view=False)

    for name in OTHERS:
        if name == command or command not in (*ALWAYS, *OTHERS):
            getattr(import_module(f"pipeline.cli.{name}"), f"add_{name}")(commands)

    options = commands.add_parser("options", help="list the models and options of the stages")
    options.add_argument("steps", nargs="*", metavar="STEP", help="such as depth, or export.points")
    options.set_defaults(command=options_command)

    doctor = commands.add_parser("doctor", help="what this machine can run, what to install")
    doctor.add_argument(
        "--imports",
        action="store_true",
        help="import every library and draw off screen, instead of loading machine code only",
    )
    doctor.set_defaults(command=doctor_command)
    watched = [each for name, each in commands.choices.items() if name in ("run", "watch")]
    add_log_options(parser, watched)
    return parser


def _parse(words: list[str]) -> argparse.Namespace:
    """Parse; the sources, overrides and flags of `run` and `watch` may be in any order."""
    parser = _parser(words[0] if words else "")
    options, extra = parser.parse_known_args(words)
    unknown = [word for word in extra if word.startswith("-") or not hasattr(options, "words")]
    if unknown:
        for word in unknown:
            check_flag(word)
        parser.error(f"unrecognized argument: {unknown[0]}")
    if extra:
        options.words += extra
    return options
