"""The panel beside the scene: state of the run, newest picture, layers and events."""

from __future__ import annotations

import html
import json
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import viser
from PIL import Image

from pipeline.contract.event_feed import FEED
from pipeline.contract.places import JOINED, earlier_places, further_places
from stages.view._changes import Changes
from stages.view._run_moments import VIDEOS, RunMoments, ShownMoment
from stages.view._run_scene import RunScene

__all__ = ["RunPanel"]

PREVIEW, EVENTS, MANIFEST = "preview.jpg", "events.jsonl", "manifest.json"
METRICS = "metrics.jsonl"

SILENCE_S = 10.0
"""Age of the newest picture from which on a run is no longer called live."""

NO_POSE_S = 10.0
"""Time from the last pose to the newest picture from which on a camera is not called tracked."""

WORTH_TELLING = 0.01
"""Share of dropped frames from which on it is shown."""

EVENT_BYTES = 1 << 15
"""Read from the end of the file, where the latest are: about 200 events."""
EVENTS_SHOWN = 50

MAIN = "0 (main)"
"""Name of the place in the run folder itself: where the camera is, and in the end the largest."""
STEP_S = 0.1
"""Step of the time slider."""
PICTURE_PX = 640
BOTH = "Both"
"""Shows two runs on top of each other."""

LAYERS = {"cloud": "Point cloud", "splats": "Splats", "cameras": "Cameras"}


class RunPanel:
    """Follows the files about the source as a whole.

    Args:
        server: Shows the panel.
        folder: The run folder; its content is untrusted.
        scene: Its layers get a switch each.
        title: Name of the run.
        compared: Another run to switch to, with its name.
        place: The place that the scene shows: `MAIN`, or the name of its folder.
        choose_place: Called with another one, to show it.
    """

    def __init__(
        self,
        server: viser.ViserServer,
        folder: Path,
        scene: RunScene,
        *,
        title: str,
        compared: tuple[str, RunScene] | None = None,
        place: str = MAIN,
        choose_place: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._server, self._folder, self._scene = server, folder, scene
        self._changes = Changes(folder)
        self._picture_time = ""
        self._had_splats = False
        self._title = title
        self._metrics: dict[str, float] = {}
        gui = server.gui
        gui.set_panel_label(f"reel3d · {title}")
        gui.configure_theme(dark_mode=True, show_share_button=False)
        # Floating, it would cover a part of the place.
        gui.main_panel.dock_right()
        self._state = gui.add_html("")
        self._picture = gui.add_image(np.zeros((9, 16, 3), np.uint8), visible=False)
        self._switches = {name: gui.add_checkbox(label, True) for name, label in LAYERS.items()}
        self._switches["splats"].visible = False
        for switch in self._switches.values():
            switch.on_update(lambda _: self._show_layers())
        self._events = gui.add_html("")
        self._scenes = {title: scene}
        self._shown: Any = None
        if compared is not None:
            name, other = compared
            self._scenes[name if name != title else f"{name} (2)"] = other
            names = (*self._scenes, BOTH)
            self._shown = gui.add_dropdown("Run", names, initial_value=title)
            self._shown.on_update(lambda _: self._show_layers())
        self._moments: RunMoments | None = None
        self._places = gui.add_dropdown("Place", (MAIN,), visible=False)
        self._place = place

        def choose(_: Any) -> None:
            # A browser may send any text, and this one becomes a path.
            if (chosen := self._places.value) in self._places.options:
                choose_place(chosen)

        self._places.on_update(choose)

    def update(self) -> None:
        """Show the current state."""
        if self._scene.has_splats != self._had_splats:
            # The cloud lies on the same surfaces and would cover the splats.
            self._had_splats = self._scene.has_splats
            self._switches["splats"].visible = self._had_splats
            self._switches["cloud"].value = not self._had_splats
            self._show_layers()
        self.update_status()
        if self._moments is None and self._is_finished():
            self._add_time_slider()
        if self._shown is not None:
            self._show_layers()

    def update_status(self) -> None:
        """Show the newest picture, events and state; the scene may be updated meanwhile."""
        if self._changes.of(PREVIEW):
            self._show_picture()
        # While a camera runs, the sorted file lags behind its feed.
        fed = (self._folder / FEED).exists() and not (self._folder / MANIFEST).exists()
        events = FEED if fed else EVENTS
        if self._changes.of(events):
            self._events.content = _event_list(self._folder / events)
        if self._changes.of(METRICS):
            self._metrics = _metrics(self._folder / METRICS)
        lines = [
            self._folder.name if self._folder.name != self._title else "",
            *(self._run_state(), self._tracking_state(), self._load_state()),
            *(text for scene in self._scenes.values() for text in [*scene.problems.values()]),
        ]
        others = (*further_places(self._folder), *earlier_places(self._folder))
        places = (MAIN, *(path.name for path in others))
        if (self._folder / JOINED).is_dir():
            places = (*places, JOINED)
        if places != self._places.options:
            self._places.options = places
            self._places.value = self._place if self._place in places else MAIN
            self._places.visible = len(places) > 1
        content = "".join(f"<div>{html.escape(line)}</div>" for line in lines if line)
        content = f'<div style="padding: 0.5em 1em">{content}</div>'
        if content != self._state.content:
            self._state.content = content

    def _show_layers(self) -> None:
        chosen = None if self._shown is None else self._shown.value
        for title, scene in self._scenes.items():
            for name, switch in self._switches.items():
                scene.show_layer(name, switch.value and chosen in (None, BOTH, title))

    def moment(self, time_s: float) -> ShownMoment:
        """Return what the run knows of a time."""
        if self._moments is None:
            self._moments = RunMoments(self._folder, self._scene.folder)
        return self._moments.at(time_s, self._scene.cameras)

    def _add_time_slider(self) -> None:
        """Add what belongs to one moment of a finished run."""
        moments = self._moments = RunMoments(self._folder, self._scene.folder)
        duration_s = moments.duration_s(self._scene.cameras)
        if duration_s < STEP_S:
            return
        gui = self._server.gui
        last_s = round(duration_s, 1)
        slider = gui.add_slider("Time, s", min=0.0, max=last_s, step=STEP_S, initial_value=0.0)
        fly = gui.add_checkbox("Look from there", False)
        said = gui.add_html("")
        blank = np.zeros((9, 16, 3), np.uint8)
        pictures = {name: gui.add_image(blank, label=name, visible=False) for name in VIDEOS}

        def show(_: Any) -> None:
            moment = self.moment(slider.value)
            for name, picture in pictures.items():
                picture.visible = name in moment.pictures
                if picture.visible:
                    picture.image = moment.pictures[name]
            said.content = _moment_events(moment)
            if moment.camera is None or self._scene.cameras is None:
                self._picture.visible = False
                return
            self._show_file(self._scene.cameras.files[moment.camera])
            if fly.value:
                self._scene.look_from(moment.camera)

        slider.on_update(show)
        fly.on_update(show)

    def _show_file(self, name: str) -> None:
        """Show an image of the place."""
        path = Path(name)
        if path.is_absolute() or ".." in path.parts:
            return
        with suppress(OSError), Image.open(self._scene.folder / path) as picture:
            picture.thumbnail((PICTURE_PX, PICTURE_PX))
            self._picture.image = np.asarray(picture.convert("RGB"))
            self._picture.visible = True

    def _show_picture(self) -> None:
        try:
            with Image.open(self._folder / PREVIEW) as picture:
                self._picture_time = picture.info.get("comment", b"").decode("ascii", "replace")
                self._picture.image = np.asarray(picture.convert("RGB"))
            self._picture.visible = True
        except OSError:
            self._picture.visible = False

    def _run_state(self) -> str:
        try:
            finished = json.loads((self._folder / MANIFEST).read_text(encoding="utf-8"))
            missing = finished["exit_code"] != 0
            return "Finished" + ("; some results are missing, see report.html" if missing else "")
        except (OSError, ValueError, TypeError, KeyError):
            pass
        if not self._folder.is_dir():
            return "Waiting for the run to begin"
        silent_s = self._silent_s()
        if silent_s is None:
            return "Not finished yet"
        if silent_s > SILENCE_S:
            return f"Not finished yet; no new picture for {silent_s:.0f} s"
        return f"Live; newest picture at {self._picture_time}"

    def _silent_s(self) -> float | None:
        """Return the age of the newest picture; None without one."""
        try:
            return time.time() - (self._folder / PREVIEW).stat().st_mtime
        except OSError:
            return None

    def _tracking_state(self) -> str:
        """Return whether the camera's pose is known, by the metrics of the step `pose`."""
        count, last_s = self._scene.posed_count, self._scene.last_pose_s
        if not count:
            if self._is_finished():
                return "No camera poses"
            return "No place yet; it appears once the camera has moved sideways"
        until = "" if last_s is None else f", the last at {last_s:.1f} s"
        posed = f"{count} keyframes with a pose{until}"
        if self._is_finished() or self._place != MAIN or (self._silent_s() or 0) > SILENCE_S:
            return posed
        if self._metrics.get("lost_keyframes_count", 0):
            return f"Lost: show it a place that it has seen before. {posed}"
        with suppress(ValueError):
            now_s = float(self._picture_time.removesuffix(" s"))
            if last_s is not None and now_s - last_s > NO_POSE_S:
                return f"No new keyframes: the camera rests, or sees nothing new or usable. {posed}"
        return f"Tracking: {posed}"

    def _load_state(self) -> str:
        share = self._metrics.get("dropped_share", 0)
        return f"{share:.0%} of the frames were dropped" if share > WORTH_TELLING else ""

    def _is_finished(self) -> bool:
        return (self._folder / MANIFEST).is_file()


def _metrics(path: Path) -> dict[str, float]:
    """Return the metrics of all stages; those that cannot be read are left out."""
    found: dict[str, float] = {}
    try:
        for line in path.read_text(encoding="utf-8").splitlines():
            found |= {k: v for k, v in json.loads(line).items() if isinstance(v, int | float)}
    except (OSError, ValueError, AttributeError):
        pass
    return found


def _event_list(path: Path) -> str:
    """Return the latest events as HTML, the newest first."""
    try:
        with path.open("rb") as file:
            skipped = max(0, path.stat().st_size - EVENT_BYTES)
            file.seek(skipped)
            lines = file.read().splitlines()[1 if skipped else 0 :]
    except OSError:
        return ""
    rows = []
    for line in reversed(dict.fromkeys(lines)):
        try:
            event = json.loads(line)
            span = f"{_clock(event['start_s'])}–{_clock(event['end_s'])}"
            rows.append(
                f"<tr><td>{span}&emsp;</td><td>{html.escape(str(event['label']))}</td></tr>"
            )
        except (ValueError, TypeError, KeyError):
            continue
    return (
        '<div style="max-height: 20em; overflow: auto; padding: 0.5em 1em">'
        f"<table>{''.join(rows[:EVENTS_SHOWN])}</table></div>"
    )


def _moment_events(moment: ShownMoment) -> str:
    """Return the events of a moment as HTML."""
    rows = "".join(
        f"<div>{html.escape(label)} ({_clock(start_s)}–{_clock(end_s)})</div>"
        for start_s, end_s, label in moment.events
    )
    return f'<div style="padding: 0.2em 1em">{rows or "no event"}</div>'


def _clock(seconds: float) -> str:
    minutes, rest = divmod(round(float(seconds), 1), 60)
    hours, minutes = divmod(int(minutes), 60)
    return f"{hours}:{minutes:02}:{rest:04.1f}" if hours else f"{minutes}:{rest:04.1f}"
