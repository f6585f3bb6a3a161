"""`reel3d search`: finds moments in runs by words, an image, or another moment."""

from __future__ import annotations

import argparse
import json
import re
import webbrowser
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from rich.console import Console
from rich.markup import escape

from pipeline.api import open as open_run
from pipeline.contract.places import EARLIER
from pipeline.contract.wall_clock import started_at, utc_text
from pipeline.errors import UsageError
from pipeline.search import Answer, Filters, Moment, Question, find_runs, search
from pipeline.search.pictures import picture_at, read_picture

__all__ = ["add_search"]

SEARCH_HELP = """\
examples:
  reel3d search runs/holiday "a red ball"
  reel3d search runs "a person opens the door" --limit 3
  reel3d search runs --image cup.jpg
  reel3d search runs --like runs/holiday@12.5
  reel3d search runs/kitchen "a red box" --near 0.4,0.1,1.2 --within 0.5

RUN is a run folder, or a folder that holds some. The default preset encodes colors and shapes; run
the source with embed.model=dual_encoder to search for whatever can be said.
"""
NOTHING = 4


def add_search(commands: Any) -> None:
    """Add the command to the parser's subcommands."""
    command = commands.add_parser(
        "search",
        help="find when and where something was seen",
        epilog=SEARCH_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    command.add_argument("words", nargs="+", metavar="RUN", help="run folders, then what to find")
    what = command.add_mutually_exclusive_group()
    what.add_argument("--image", type=Path, metavar="FILE", help="find what a picture shows")
    what.add_argument("--like", metavar="RUN@SECONDS", help="find what a moment of a run shows")
    command.add_argument("--limit", type=int, default=10, metavar="N", help="most moments")
    command.add_argument(
        "--threshold", type=float, default=0.5, metavar="0..1", help="least score (default: 0.5)"
    )
    command.add_argument("--from", dest="start_s", type=float, default=0.0, metavar="SECONDS")
    command.add_argument("--to", dest="end_s", type=float, default=float("inf"), metavar="SECONDS")
    command.add_argument("--event", default="", metavar="LABEL", help="only during such an event")
    command.add_argument("--track", type=int, metavar="N", help="only while this object is seen")
    command.add_argument("--near", metavar="X,Y,Z", help="only near a point of the place")
    command.add_argument(
        "--within", type=float, default=1.0, metavar="D", help="how near, in units of the place"
    )
    command.add_argument(
        "--place", metavar="NAME", help="place of that point, such as 1 or earlier-1 (default: 0)"
    )
    command.add_argument("--json", action="store_true", help="one JSON object a moment")
    command.add_argument("--open", action="store_true", help="open the report at the best moment")
    command.set_defaults(command=_search)


def _search(options: argparse.Namespace, console: Console) -> int:
    """Print the moments; return the exit code."""
    folders, question = _question(options)
    filters = Filters(
        threshold=options.threshold,
        start_s=options.start_s,
        end_s=options.end_s,
        event=options.event,
        track=options.track,
        near=_point(options.near) if options.near else None,
        within=options.within,
        place=_place(options),
    )
    if not options.start_s < options.end_s:
        raise UsageError(
            f"--from must be before --to, got {options.start_s:g} and {options.end_s:g}"
        )
    if options.limit < 1:
        raise UsageError(f"--limit must be at least 1, got {options.limit}")
    answer = search(find_runs(folders, or_running=True), question, filters, limit=options.limit)
    for note in answer.notes:
        console.print(f"[yellow]–[/] {escape(note)}", soft_wrap=True)
    if options.json:
        for moment in answer.moments:
            print(json.dumps(as_dict(moment), ensure_ascii=False))
    else:
        _show(answer, console)
    if options.open and answer.moments:
        best = answer.moments[0]
        if (report := best.run / "report.html").is_file():
            webbrowser.open(f"{report.resolve().as_uri()}#t={best.frame_s:.2f}")
        else:
            note = f"{best.run} has no report to open; a run writes it when it ends"
            console.print(f"[yellow]–[/] {escape(note)}", soft_wrap=True)
    return 0 if answer.moments else NOTHING


def as_dict(moment: Moment) -> dict[str, Any]:
    """Return a moment as JSON; that of a camera has wall-clock times too, as its events have."""
    values = asdict(moment)
    values["run"] = str(moment.run)
    if (zero_ns := started_at(moment.run)) is not None:
        values["start_utc"] = utc_text(zero_ns + round(moment.start_s * 1e9))
        values["end_utc"] = utc_text(zero_ns + round(moment.end_s * 1e9))
    T = moment.T_world_camera
    values["T_world_camera"] = None if T is None else np.round(T, 6).tolist()
    return {
        key: round(value, 4) if isinstance(value, float) else value for key, value in values.items()
    }


def _show(answer: Answer, console: Console) -> None:
    if not answer.moments:
        runs = "1 run" if answer.runs == 1 else f"{answer.runs} runs"
        console.print(f"nothing like it in {runs}")
    for moment in answer.moments:
        where = ""
        if moment.position is not None:
            where = "  at " + ", ".join(f"{value:.2f}" for value in moment.position)
            where += f" (place {moment.place})" if moment.place else ""
        what = f"  {', '.join(moment.events)}" if moment.events else ""
        picture = f"  {moment.picture}" if moment.picture else ""
        time = f"{moment.start_s:7.1f}-{moment.end_s:.1f} s"
        print(f"{time:18s} {100 * moment.score:3.0f} %  {moment.run}{where}{what}{picture}")


def _question(options: argparse.Namespace) -> tuple[list[Path], Question]:
    """Tell the run folders from what to search for."""
    *folders, last = options.words
    if options.image is None and options.like is None:
        if not folders:
            if Path(last).is_dir():
                raise UsageError(f'write what to find in {last}, such as "a red ball"')
            raise UsageError(f"name the runs to search before '{last}', such as runs")
        return [Path(folder) for folder in folders], Question(text=last)
    image = read_picture(options.image) if options.image else _moment(options.like)
    return [Path(folder) for folder in options.words], Question(image=image)


def _moment(text: str) -> npt.NDArray[np.uint8]:
    """Return the picture of a moment, given as `RUN@SECONDS`.

    Raises:
        UsageError: There is no such run or moment, or it has no picture.
    """
    folder, _, seconds = text.rpartition("@")
    try:
        at_s = float(seconds if folder else "")
    except ValueError:
        raise UsageError(
            f"--like must be RUN@SECONDS, such as runs/holiday@12.5, got '{text}'"
        ) from None
    found = picture_at(open_run(folder, or_running=True), at_s)
    if found is None:
        raise UsageError(f"{folder} has no picture of {seconds} s, or of shortly before or after")
    return found


def _point(text: str) -> tuple[float, float, float]:
    try:
        x, y, z = (float(value) for value in text.split(","))
    except ValueError:
        raise UsageError(f"--near must be X,Y,Z, such as 0.4,0.1,1.2, got '{text}'") from None
    return x, y, z


def _place(options: argparse.Namespace) -> int | str:
    name: str | None = options.place
    if name is None:
        return 0
    if not options.near:
        raise UsageError("--place says in which place the point of --near is; add --near X,Y,Z")
    if not re.fullmatch(rf"({EARLIER})?[0-9]{{1,9}}", name):
        raise UsageError(f"--place must be a number, or such as {EARLIER}1, got '{name}'")
    return int(name) if name.isdecimal() else name
