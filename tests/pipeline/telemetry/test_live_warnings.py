"""The lines about a camera: at once, but not for every clip or state of its place."""

from pipeline.contract import Loss, Warn
from pipeline.telemetry import LiveWarnings, SilentListener


class Lines(SilentListener):
    def __init__(self, *, live: bool = True) -> None:
        self.lines: list[str] = []
        self.now = 0.0
        self.warnings = LiveWarnings(self, live=live, clock=lambda: self.now)

    def on_warning(self, stage: str, text: str) -> None:
        self.lines.append(text)


def test_a_line_that_only_differs_in_its_numbers_comes_once_a_minute() -> None:
    heard = Lines()
    for second in range(70):
        heard.now = second
        heard.warnings.take("depth/stereo", Warn(text=f"off by {second / 10} px"))
        heard.warnings.take("flow/dis", Loss(what=f"clip {second}", why="it failed"))
    assert heard.lines[::2] == ["off by 0.0 px", "off by 6.0 px"]
    assert heard.lines[1::2] == ["clip 0 not made: it failed", "clip 60 not made: it failed"]


def test_every_incident_gets_one_line() -> None:
    heard = Lines()
    for second in (0, 1, 0, 1):
        heard.warnings.take("decode/camera", Warn(text=f"lost at {second} s"))
        heard.warnings.take("pose/odometry", Warn(text=f"bent at {second} s", lasting=True))
    assert len(heard.lines) == 4


def test_a_reason_for_making_nothing_is_given_once() -> None:
    heard = Lines()
    for views in range(5, 15):
        heard.warnings.not_yet("depth/stereo", Loss(what="depth", why=f"{views} pairs are swapped"))
    assert heard.lines == ["no depth yet: 5 pairs are swapped"]


def test_a_file_reports_when_its_stages_end() -> None:
    heard = Lines(live=False)
    for _ in range(5):
        heard.warnings.take("pose/odometry", Warn(text="bent"))
        heard.warnings.not_yet("depth/stereo", Loss(what="depth", why="swapped"))
    assert not heard.lines


def test_a_stage_that_keeps_falling_behind_is_named_once() -> None:
    heard = Lines()
    for took_s in (30, *[0.3] * 20, 30, 0.3, 0.3):
        heard.warnings.timed("flow/dis", took_s, 0.4)
    assert not heard.lines
    for _ in range(20):
        heard.warnings.timed("embed/dual_encoder", 1.5, 0.4)
    (line,) = heard.lines
    assert line.startswith("it is slower than the camera (1.5 s for a clip of 0.4 s)")
