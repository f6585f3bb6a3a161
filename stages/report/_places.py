"""Further places of a video that shows several: an image of each, and when it is visible."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import numpy as np

from pipeline.contract.places import JOINED, PLACES, earlier_places, further_places
from pipeline.errors import UsageError, later
from stages._pages.formatting import clock, plural
from stages._pages.markup import Markup, tag
from stages._rendering.overview import overview
from stages._rendering.scene import Scene, microseconds, read_cameras, read_scene
from stages.report._images import jpeg_uri

__all__ = ["described", "earlier_parts", "other_places"]

render = later("stages._rendering.point_renderer")

SIZE = (800, 450)
MOST_SHOWN = 8
"""Largest number of images of long ways and earlier places."""
CLOUD_BYTES = 2**28
"""Size of the largest cloud of a long way that is read, about 10 million points."""


def described(scene: Scene) -> str:
    """Return when a place is visible, and how much there is of it."""
    parts = [] if scene.surface is None else [plural(len(scene.surface.xyz), "point")]
    if scene.cameras is not None:
        times = scene.cameras.time_s
        parts.insert(0, f"{clock(times.min())} to {clock(times.max())}")
        parts.append(plural(len(times), "camera"))
    return " · ".join(parts)


def other_places(folder: Path) -> Markup | None:
    """Return the section, or None if the run has one place or none."""
    figures = []
    for place in further_places(folder):
        try:
            figures.append(_figure(place.relative_to(folder), read_scene(place)))
        except UsageError:
            continue
    if not figures:
        return None
    return tag(
        "section",
        tag("h2", "Other places"),
        tag(
            "p",
            "No image connects them with the place above. Each has a folder with files of its own, "
            "and its own origin and scale.",
            class_="quiet",
        ),
        tag("div", figures, class_="twin"),
        id="places",
    )


def earlier_parts(folder: Path) -> Markup | None:
    """Return the section of long ways and of unfinished places in none; None if there are none."""
    earlier = earlier_places(folder)
    ways = [place / JOINED for place in (folder, *further_places(folder), *earlier)]
    figures, more, shown_us = list[Markup](), 0, set[int]()
    for place in (*ways, *earlier):
        with suppress(UsageError):
            cameras, cloud = read_cameras(place), place / "points.ply"
            if cameras is None or shown_us.issuperset(microseconds(cameras.time_s)):
                continue
            shown_us.update(microseconds(cameras.time_s))
            if len(figures) == MOST_SHOWN:
                more += 1
                continue
            large = cloud.is_file() and cloud.stat().st_size > CLOUD_BYTES
            scene = Scene(None, cameras) if large else read_scene(place)
            figures.append(_figure(place.relative_to(folder), scene))
    if not figures:
        return None
    return tag(
        "section",
        tag("h2", "Whole ways and earlier places"),
        tag(
            "p",
            "What the camera left behind is kept as it was then, without the final checks. ",
            f"Not shown: {more} more in {PLACES}/. " if more else None,
            "To look around in one of these folders: ",
            tag("code", "reel3d view FOLDER"),
            class_="quiet",
        ),
        tag("div", figures, class_="twin"),
        id="earlier",
    )


def _figure(place: Path, scene: Scene) -> Markup:
    xyz = np.empty((0, 3), np.float32) if scene.surface is None else scene.surface.xyz
    picture = render.render_scene(scene, overview(xyz, scene.cameras), SIZE)
    said = f"{place.as_posix()}: {described(scene)}"
    image = tag("img", src=jpeg_uri(picture, 84), alt=said, width=SIZE[0], height=SIZE[1])
    return tag("figure", image, tag("figcaption", said), class_="card still")
