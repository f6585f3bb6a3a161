"""`places/earlier-1`, …: the places that a camera has left, until it returns or stops.

The run folder itself shows the place where the camera is. This exporter must precede those that
write it, and needs `export/transforms`: all that it knows, it reads from the cameras in the
folders, so it continues after a restart.

A way that is too long for one place leaves overlapping stretches. In the end, `joined/` beside the
last one holds the trajectory and the cloud of all of them, with the loops between them closed,
and of other ways that show the same place.
"""

from __future__ import annotations

import zlib
from functools import partial
from itertools import count
from pathlib import Path
from typing import ClassVar, Literal

from pydantic import Field

from pipeline.atomic import disk_errors, link_or_copy, remove_folder, replacing, replacing_folder
from pipeline.contract import Artifact, Context, Options, Points, Stage, Views
from pipeline.contract.places import (
    ARCHIVE_NEEDS,
    EARLIER,
    JOINED,
    PLACES,
    SPLAT_FILES,
    SURFACE_FILES,
    earlier_places,
    keeps_beginning,
    run_of_place,
)
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.gaussian_ply_writer import write_gaussian_ply
from stages._formats.objects_json import FILE as OBJECTS
from stages._formats.ply_header import HEADER_BYTES
from stages._gaussians.turned_splats import moved_splats
from stages.export._place_folders import CAMERAS, images_in, keyframes_in
from stages.export._publish import publish_folder
from stages.export._stretches import TRAJECTORY, Stretch, way_to, write_joined

__all__ = ["Config", "Model"]

SPLATS, *OTHER_SPLATS = SPLAT_FILES
FILES = CAMERAS, TRAJECTORY, *SURFACE_FILES, *SPLAT_FILES
MODEL = "sparse/0"
WHOLE_WAY = "whole way"
PRUNED = (
    "the camera has left more than {} places: small and old ones are deleted; "
    "with --split, every part keeps its own"
)


class Config(Options):
    """Options of `export/earlier_places`."""

    keep: int | None = Field(
        None,
        ge=1,
        le=10_000,
        description="number of places to keep: small and then old ones are deleted; unset: all",
    )


class Model(Stage[Config]):
    """Keeps cameras, images, surface and splats of a place when another one replaces it.

    The same holds when the oldest keyframes of a long way are dropped. The files are hard links,
    so this takes milliseconds. A folder is removed when a later state, or a finished place,
    continues it from its beginning.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"
    archives: ClassVar[bool] = True
    refers_to = (*ARCHIVE_NEEDS, "export/points", "export/mesh", "export/colmap")

    def open(self, context: Context) -> None:
        """Start with the folders that there are."""
        super().open(context)
        self._pruned = False
        self._finished: list[Stretch] = []
        """The way that ends with the finished place, once there is one."""

    def process(self, views: Views, points: Points | None = None) -> None:
        """Prepare the folder for the files of these views."""
        folder = self.context.folder
        assert folder is not None, "exporters are opened with a run folder"
        # Further places of the finished run are written to `places/1` and so on.
        root = folder if views.growing else run_of_place(folder)
        index, here = set(views.index.tolist()), keyframes_in(folder)
        earlier = {other: keyframes_in(other) for other in earlier_places(root)}
        continued = partial(keeps_beginning, now=index, dropped_before=views.dropped_before)
        again = [other for other, some in earlier.items() if continued(some)]
        finished = None if views.growing else Stretch.of(views, points)
        with disk_errors(folder):
            if here and not continued(here):
                if here not in earlier.values():
                    self._keep_or_report(folder, root, last=not views.growing)
                if points is None:
                    _remove(folder, *SURFACE_FILES)
            if here and index.isdisjoint(here):
                _remove(folder, *SPLAT_FILES)
                here = set[int]()
            if here and views.growing and max(index) < max(here) and continued(here):
                # Its splats have been trained on views that were wrong.
                _remove(folder, *SPLAT_FILES)
            if finished is not None:
                if here:
                    _leave_world(folder, root, finished)
                largest_first = sorted(again, key=lambda other: -len(earlier[other]))
                _inherit_splats(largest_first, folder, finished)
            elif again:
                # Joined places are in the world of the one that began first.
                first = min(again, key=lambda other: min(earlier[other]))
                if not here or min(earlier[first]) < min(here):
                    _bring_back(first, folder)
            for other in again:
                # A finished place whose surface has failed does not replace one that has grown.
                has_surface = any((other / name).is_file() for name in SURFACE_FILES)
                if views.growing or points is not None or not has_surface:
                    remove_folder(other)
            self._prune(root)
        if finished is not None:
            self._join(finished, root)

    def _keep_or_report(self, folder: Path, root: Path, *, last: bool) -> None:
        """Keep the place in a folder; after a failure, only the `last` state replaces it."""
        try:
            _keep(folder, root)
        except Exception:
            if last:
                self.lost("an earlier place", "the finished one replaces it, as it was not kept")
            raise

    def finish(self) -> None:
        """Join and list the places that no finished one has replaced."""
        folder = self.context.folder
        assert folder is not None, "exporters are opened with a run folder"
        if not self._finished and (last := _stretches([folder]).get(folder)):
            self.warn(
                f"no place was finished; the run folder holds {_span([last])} as it had grown "
                "then, which has not passed the final checks and may be wrong"
            )
        self._join_unfinished(folder)
        paths = [other.relative_to(folder).as_posix() for other in earlier_places(folder)]
        for path in paths:
            self.context.report(Artifact(path=path, kind="unfinished place"))
        if paths:
            named = ", ".join(paths) if len(paths) <= 3 else f"{paths[0]} and {len(paths) - 1} more"
            self.warn(
                f"{named}: not part of a finished place; kept as it was when the camera left it, "
                "with its own axes and scale and without the final checks"
            )

    def _join(self, last: Stretch, root: Path) -> None:
        """Write the whole way that ends with a finished place, if it has several stretches."""
        self._finished = way_to(last, list(_stretches(earlier_places(root)).values()))
        if len(self._finished) == 1:
            return
        self._finished, content = self._closed(self._finished)
        with publish_folder(self, JOINED, WHOLE_WAY) as folder:
            write_joined(self._finished, folder)
        name = ((self.context.folder or root) / JOINED).relative_to(root).as_posix()
        self.warn(f"the finished place shows only {_span([last])}; {name}/ {content}")

    def _join_unfinished(self, root: Path) -> None:
        """Merge other ways that show the same place, and write each beside its last stretch."""
        if not (unfinished := _unfinished_ways(root)):
            return
        from stages.export._loop_closure import merge_ways

        ways = {root: (self._finished, "")} if self._finished else {}
        for place, way in unfinished.items():
            ways[place] = self._closed(way) if len(way) > 1 else (way, "")
        places = list(ways)
        for number, merges in merge_ways([way for way, _ in ways.values()]).items():
            place = places[number]
            way, content = ways[place]
            if not (content or merges):
                continue
            target = publish_folder(self, JOINED, WHOLE_WAY) if place == root else None
            with target or replacing_folder(place / JOINED) as folder:
                write_joined([*way, *(one for merge in merges for one in merge.way)], folder)
            name = (place / JOINED).relative_to(root).as_posix()
            if content:
                self.warn(f"{name}/ {content}")
            for merge in merges:
                early_s, late_s = (ns / 1e9 for ns in merge.times_ns)
                self.warn(
                    f"{name}/ joins {_span(merge.way)} to {_span(way)}, since the views at "
                    f"{early_s:.1f} and {late_s:.1f} s look the same; drift between them remains"
                )

    def _closed(self, way: list[Stretch]) -> tuple[list[Stretch], str]:
        """Return a way with its loops closed, and a description of a folder that holds it."""
        # Few runs need the libraries that it loads.
        from stages.export._loop_closure import close_loops

        closed = close_loops(way)
        if closed.warning:
            self.warn(closed.warning)
        cloud = "cloud and" if any(one.points is not None for one in way) else "the"
        text = f"holds {cloud} trajectory of {_span(way)}, from {len(way)} stretches"
        folders = (one.views for one in way if isinstance(one.views, Path))
        if any((folder / OBJECTS).is_file() for folder in folders):
            self.warn(f"{JOINED}/ has no labels: each stretch has its {OBJECTS}, in its own axes")
        if closed.loop_ns is None:
            return closed.way, f"{text} between which no loop was found"
        early_s, late_s = (ns / 1e9 for ns in closed.loop_ns)
        text += f"; at {late_s:.1f} s the camera returns to what it saw at {early_s:.1f} s"
        if not closed.drift:
            return closed.way, f"{text}, without drift"
        return closed.way, (
            f"{text}, and a drift of {100 * closed.drift:.2g} % of that way is corrected there; "
            "some may remain in between"
        )

    def _prune(self, root: Path) -> None:
        """Remove a folder if there are too many: the oldest of the small ones, else the oldest."""
        if self.config.keep is None or len(earlier_places(root)) <= self.config.keep:
            return
        found = {other: keyframes_in(other) for other in earlier_places(root)}
        large = max(map(len, found.values())) / 2
        order = {one: (len(some) > large, min(some, default=0)) for one, some in found.items()}
        remove_folder(min(order, key=order.__getitem__))
        if not self._pruned:
            self._pruned = True
            self.warn(PRUNED.format(self.config.keep), lasting=True)


def _span(way: list[Stretch]) -> str:
    """Return the times of the first and the last camera of a `way_to`, as text."""
    return f"{way[-1].time_us[0] / 1e6:.1f}-{way[0].time_us[-1] / 1e6:.1f} s"


def _unfinished_ways(root: Path) -> dict[Path, list[Stretch]]:
    """Return the ways that lead to no finished place, by the folder of their last stretch."""
    finished = [root / JOINED, *(root / PLACES).glob(f"[0-9]*/{JOINED}")]
    done, left = list(_stretches(finished).values()), _stretches(earlier_places(root))
    ways: dict[Path, list[Stretch]] = {}
    for place, last in sorted(left.items(), key=lambda item: -item[1].time_us[0]):
        if not any(last.time_us[0] in other.time_us for other in done):
            ways[place] = way_to(last, list(left.values()))
            done += ways[place]
    return ways


def _stretches(folders: list[Path]) -> dict[Path, Stretch]:
    """Read the folders that have a trajectory."""
    return {one: Stretch.read(one) for one in folders if (one / TRAJECTORY).is_file()}


def _keep(folder: Path, root: Path) -> None:
    """Link the files of the place in a folder into a new folder of the run."""
    names = (root / PLACES / f"{EARLIER}{number}" for number in count(1))
    model = [path.relative_to(folder) for path in (folder / MODEL).glob("*.bin")]
    with replacing_folder(next(name for name in names if not name.exists())) as kept:
        for path in (*map(Path, FILES), *model, *images_in(folder)):
            if (folder / path).is_file():
                (kept / path).parent.mkdir(parents=True, exist_ok=True)
                link_or_copy(folder / path, kept / path)


def _leave_world(folder: Path, root: Path, finished: Stretch) -> None:
    """Move or remove what would stay beside a finished place, which has other axes and scale.

    Its own splats take another minute, and may be aborted; its surface may have failed.
    """
    grown = _stretches([folder]).get(folder)
    if grown is None or grown.has_poses_of(finished):
        return
    if finished.points is None and grown.points is not None:
        if keyframes_in(folder) not in map(keyframes_in, earlier_places(root)):
            _keep(folder, root)
        _remove(folder, *SURFACE_FILES)
    _remove(folder, *OTHER_SPLATS)
    if not _move_splats(folder, folder, finished):
        _remove(folder, SPLATS)


def _inherit_splats(earlier: list[Path], folder: Path, finished: Stretch) -> None:
    """Give a finished place without splats those of the first earlier one that has some."""
    for other in earlier:
        if not (folder / SPLATS).is_file():
            _move_splats(other, folder, finished)


def _move_splats(source: Path, target: Path, finished: Stretch) -> bool:
    """Write the splats of a folder in the world of a finished place; return whether they fit it."""
    grown = _stretches([source]).get(source)
    moved = grown and grown.in_world_of(finished)
    if moved is None or not (source / SPLATS).is_file():
        return False
    # If the worker dies before the cameras are replaced, the next one must not move them again.
    world = f"world {zlib.crc32(finished.T_world_camera.tobytes()):08x}"
    with (source / SPLATS).open("rb") as file:
        if source == target and world.encode() in file.read(HEADER_BYTES):
            return True
    with replacing(target / SPLATS) as path:
        splats = moved_splats(read_splats(source / SPLATS), *moved.moved)
        write_gaussian_ply(path, splats, [world])
    return True


def _bring_back(earlier: Path, folder: Path) -> None:
    """Replace surface and splats in the run folder by those of an earlier place."""
    for name in (*SURFACE_FILES, *SPLAT_FILES):
        if (earlier / name).is_file():
            (earlier / name).replace(folder / name)
        else:
            _remove(folder, name)


def _remove(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).unlink(missing_ok=True)
