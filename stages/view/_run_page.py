"""The page of a run: its scene and the panel beside it."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import numpy as np
import viser

from pipeline.contract.places import (
    EARLIER,
    JOINED,
    PLACES,
    earlier_places,
    further_places,
    run_of_place,
)
from pipeline.contract.recording import NEWEST, newest_part
from stages._rendering.scene import pose_times
from stages.view._run_panel import MAIN, MANIFEST, RunPanel
from stages.view._run_scene import RunScene

__all__ = ["RunPage"]

CONFIG = "config.yaml"
"""A run folder has it, that of a place does not."""
STATUS_EVERY_S = 0.5
"""Interval at which the status of a live run is renewed while the scene is updated, s."""


class RunPage:
    """Follows a run folder, or the newest part of a camera run.

    Args:
        server: Shows the page.
        source: The run folder, that of a place in it, a link to either, or the folder of the
            parts; it may not exist yet.
        most_points: See `RunScene`.
        most_splats: See `RunScene`.
        compare: Another run folder to switch to.
    """

    def __init__(
        self,
        server: viser.ViserServer,
        source: Path,
        *,
        most_points: int,
        most_splats: int,
        compare: Path | None = None,
    ) -> None:
        self._compare = compare
        self._server = server
        self._source = source.absolute()
        self._most = {"most_points": most_points, "most_splats": most_splats}
        self._shown: Path | None = None
        self._place: str | None = None
        """Chosen place of the run; None: that of `source`."""

    def update(self) -> None:
        """Show the current state; start over if another place was chosen or a part has begun."""
        root = newest_part(self._source).resolve()
        joined = root.name == JOINED and not (root / CONFIG).is_file()
        run = root.parent if joined else run_of_place(root)
        if run != root and any((run / sign).is_file() for sign in (CONFIG, MANIFEST)):
            root, self._place = run, self._place or root.name
        place = root if self._place in (None, MAIN) else root / PLACES / self._place
        if self._place == JOINED:
            place = root / JOINED
        passing = place.name.startswith(EARLIER) or (root.parent / NEWEST).is_file()
        if passing and place != root and not place.is_dir():
            # The camera has returned to it or has stopped, or another part has begun.
            self._place, place = MAIN, root
        if place != self._shown:
            self._shown = place
            self._server.scene.reset()
            self._server.gui.reset()
            self._begin(root, place)
        # Beside a run that takes all cores, a new cloud can take many seconds.
        with ThreadPoolExecutor(1) as pool:
            scenes = pool.submit(self._update_scenes)
            while wait([scenes], STATUS_EVERY_S).not_done:
                if not (root / MANIFEST).is_file():
                    self.panel.update_status()
        scenes.result()
        self.panel.update()

    def _update_scenes(self) -> None:
        self.scene.update()
        if self.compared is not None:
            self.compared.update()

    def _begin(self, root: Path, place: Path) -> None:
        # Parts have the name of their time, which is too long for a title.
        title = root.parent.name if (root.parent / NEWEST).is_file() else root.name
        self.scene = RunScene(self._server, place, **self._most)
        self.compared = None
        compared = None
        if self._compare is not None:
            same = _same_place(self._compare, place)
            self.compared = RunScene(self._server, same, **self._most, beside=self.scene)
            compared = self._compare.resolve().name, self.compared
        self.panel = RunPanel(
            self._server,
            root,
            self.scene,
            title=title,
            compared=compared,
            place=self._place or MAIN,
            choose_place=self.choose,
        )

    def choose(self, place: str) -> None:
        """Show another place with the next update."""
        self._place = place


def _same_place(run: Path, place: Path) -> Path:
    """Return the place of another run that shares most keyframes with one; else its first.

    An earlier place is not refined, so for a finished one it is only the second choice.
    """
    if place.name == JOINED and (run / JOINED).is_dir():
        return run / JOINED
    times_s = pose_times(place)

    def rank(one: Path) -> tuple[bool, bool, int]:
        shared = int(np.isin(pose_times(one), times_s).sum())
        alike = one.name.startswith(EARLIER) == place.name.startswith(EARLIER)
        return shared > 0, shared > 0 and alike, shared

    return max((run, *further_places(run), *earlier_places(run)), key=rank)
