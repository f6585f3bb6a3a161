"""`index.html`: a page with a card for each run below a folder, with links to their reports."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

import cv2
from pydantic import Field

from pipeline.atomic import write_text
from pipeline.contract import Options, Viewer
from pipeline.contract.places import further_places
from pipeline.contract.recording import STATE
from pipeline.errors import UsageError
from stages._pages.document import document
from stages._pages.facts import Facts, read_facts
from stages._pages.formatting import plural, span
from stages._pages.markup import Markup, data_uri, tag

__all__ = ["Config", "Model"]

DEPTH = 3
"""Levels of folders that are searched for runs."""
"""Folder by which a run that has not finished is recognized."""
MOST_PICTURE_BYTES = 50_000_000


class Config(Options):
    """Size of the pictures."""

    picture_px: int = Field(320, ge=32, le=1920, description="width of the pictures, px")


@dataclass(frozen=True, kw_only=True)
class _Run:
    """What the card of a run shows."""

    folder: Path
    facts: Facts
    finished: bool

    @property
    def state(self) -> tuple[str, str]:
        """Text and class."""
        if not self.finished:
            return "Not finished", "flag"
        return ("Parts missing", "flag bad") if self.facts.losses else ("Complete", "flag good")


class Model(Viewer[Config]):
    """Writes the page; runs that have not finished, or are broken, have a card too."""

    writes: ClassVar[tuple[str, ...]] = (".html",)

    def show(self, source: Path, out: Path | None = None) -> None:
        """Write the page for all runs below `source`, by default to `index.html` in it.

        Raises:
            UsageError: There is no run.
        """
        if not source.is_dir():
            raise UsageError(f"{source} is not a folder; give the one that holds the run folders")
        out = source / "index.html" if out is None else out
        runs = [_read(folder) for folder in sorted(_runs_below(source, DEPTH))]
        if not runs:
            raise UsageError(
                f"there is no run folder in {source}; `reel3d run VIDEO --out {source}/NAME` "
                "makes one"
            )
        runs.sort(key=lambda run: str(run.facts.manifest.get("started", "")), reverse=True)
        cards = []
        for number, run in enumerate(runs, 1):
            cards.append(_card(run, out.parent, self.config.picture_px))
            self.progress(number, len(runs))
        write_text(out, _page(source.resolve().name, cards))


def _runs_below(folder: Path, levels: int) -> Iterator[Path]:
    """Yield run folders; those of the parts of a camera run each."""
    try:
        inner = [path for path in folder.iterdir() if path.is_dir() and not path.is_symlink()]
    except OSError:
        return
    for path in inner:
        if path.name.startswith("."):
            continue
        if (path / "manifest.json").is_file() or (path / STATE / "ledger.json").is_file():
            yield path
        elif levels > 1:
            yield from _runs_below(path, levels - 1)


def _read(folder: Path) -> _Run:
    """Read a run; what is missing or broken counts as absent."""
    manifest: Any = None
    with suppress(OSError, ValueError):
        manifest = json.loads((folder / "manifest.json").read_text(encoding="utf-8"))
    finished = isinstance(manifest, dict)
    if not finished:
        manifest = {"source": {"shown": folder.name}}
    return _Run(folder=folder, facts=read_facts(folder, manifest), finished=finished)


def _card(run: _Run, page: Path, picture_px: int) -> Markup:
    """Return the card of a run, with its values for sorting."""
    facts = run.facts
    counted = [event for event in facts.events if event.kind != "shot"]
    has_place = any((run.folder / name).exists() for name in ("points.ply", "sparse"))
    places = has_place + len(further_places(run.folder))
    report = run.folder / "report.html"
    title = tag("h2", facts.title)
    if report.is_file():
        title = tag("h2", tag("a", facts.title, href=_link(report, page)))
    started = str(facts.manifest.get("started", ""))[:16].replace("T", " ")
    lines = [
        f"{span(facts.duration_s)} · {plural(len(counted), 'event')} · {plural(places, 'place')}",
        f"{started} UTC" if started else "no time known",
    ]
    labels = sorted({event.label for event in counted})
    picture = _picture(run.folder, picture_px)
    text, kind = run.state
    return tag(
        "li",
        tag("img", src=picture, alt="") if picture else tag("div", class_="empty"),
        tag("div", title, tag("span", text, class_=kind), class_="head"),
        [tag("p", line, class_="quiet") for line in lines],
        tag("p", run.folder.name, class_="quiet") if run.folder.name != facts.title else None,
        class_="card",
        data_title=facts.title.lower(),
        data_started=started,
        data_length=f"{facts.duration_s:.3f}",
        data_events=len(counted),
        data_text=" ".join([facts.title, run.folder.name, text, *labels]).lower(),
    )


def _link(path: Path, page: Path) -> str:
    return quote(os.path.relpath(path.resolve(), page.resolve()))


def _picture(folder: Path, width_px: int) -> str | None:
    """Return a small picture: the middle keyframe, else a tile of the storyboard, or the newest."""
    image = None
    images = sorted((folder / "images").glob("*.*"))
    if images:
        image = _read_image(images[len(images) // 2])
    if image is None:
        image = _tile(folder)
    if image is None:
        image = _read_image(folder / "preview.jpg")
    if image is None:
        return None
    height, width = image.shape[:2]
    size = (width_px, max(1, round(width_px * height / width)))
    small = cv2.resize(image, size, interpolation=cv2.INTER_AREA)
    jpeg = cv2.imencode(".jpg", small, [cv2.IMWRITE_JPEG_QUALITY, 72])[1].tobytes()
    return data_uri("image/jpeg", jpeg)


def _read_image(path: Path) -> Any:
    """Return a BGR image, or None if it is missing, broken or too large."""
    try:
        return cv2.imread(str(path)) if path.stat().st_size <= MOST_PICTURE_BYTES else None
    except (OSError, cv2.error):
        return None


def _tile(folder: Path) -> Any:
    """Return the middle picture of the storyboard."""
    try:
        text = (folder / "storyboard.vtt").read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError):
        return None
    tiles = re.findall(r"#xywh=(\d{1,6}),(\d{1,6}),(\d{1,6}),(\d{1,6})", text)
    sheet = _read_image(folder / "storyboard.jpg") if tiles else None
    if sheet is None:
        return None
    x, y, width, height = map(int, tiles[len(tiles) // 2])
    tile = sheet[y : y + height, x : x + width]
    return tile if tile.size else None


def _page(name: str, cards: list[Markup]) -> str:
    """Return the document."""
    script, style = (
        (files("stages.view") / asset).read_text(encoding="utf-8")
        for asset in ("index.js", "index.css")
    )
    orders = {"started": "Newest first", "title": "Title", "length": "Longest", "events": "Events"}
    choices = [tag("option", text, value=value) for value, text in orders.items()]
    tools = tag(
        "div",
        tag(
            "label", "Search ", tag("input", type="search", id="search", placeholder="title, event")
        ),
        tag("label", "Order ", tag("select", choices, id="order")),
        tag("output", plural(len(cards), "run"), id="count", for_="search"),
        class_="tools",
        hidden=True,
    )
    main = tag("main", tag("h1", name), tools, tag("ul", cards, id="runs"))
    return document(name, [main], style=style, scripts=[script])
