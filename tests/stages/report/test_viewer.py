"""The viewer of report.html in a browser: what a person sees, does, and waits for."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import RunSummary
from stages._formats.gaussian_encoding import take
from stages._formats.gaussian_ply_reader import read_splats
from stages._gaussians.draw import draw
from stages._geometry.transforms import scale_intrinsics
from stages._pages.formatting import amount
from stages._rendering.path_file import read_path_file
from stages._rendering.run_cameras import RunCameras
from stages.report._layers import thinned_splats
from tests.support import results, splatted
from tests.support.chromium import Chromium, Tab
from tests.support.paths import ROOT

VIEWER = ROOT / "stages" / "report" / "viewer"
AXE = ROOT / "tests" / "support" / "axe.min.js"
LIVE = "document.querySelector('#viewer.live')"

WINDOW = (688, 800)
"""In which the viewer has 640x360 px."""

ALONE = (
    ".buttons, #photo { opacity: 0 } #viewer { position: fixed; inset: 0 auto auto 0; z-index: 9;"
    "width: 640px; height: 360px; border-radius: 0; max-height: none }"
)
"""Style in which a picture of the canvas has nothing else on it."""

BACKGROUND = (18 / 255, 20 / 255, 27 / 255)

HOSTILE = "<img src=x onerror=alert(1)>.mp4"


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The report of a rendered room, with splats at their true places."""
    folder = tmp_path_factory.mktemp("room")
    truth, views, splats = splatted.room()
    for model in ("colmap", "transforms", "trajectory", "splats"):
        results.export(model, folder, [(views, splats)])
    xyz, rgb = truth.points(30, 3)
    xyz = xyz.astype(np.float32)
    cloud = results.points(mesh=False, xyz=xyz, rgb=rgb, normals=np.zeros_like(xyz))
    results.export("points", folder, [(cloud,)])
    happened = results.actions((0, 1, "truck-right", "camera"), (1, 2, HOSTILE, "action"))
    results.export("events", folder, [(happened,)])
    return written(folder)


def written(folder: Path) -> Path:
    stage, _ = results.opened("report", "html", folder)
    stage.process(RunSummary(manifest={"source": {"shown": HOSTILE}}))
    return folder / "report.html"


@pytest.fixture(scope="module")
def chromium() -> Iterator[Chromium]:
    with Chromium() as browser:
        yield browser


@pytest.fixture
def tab(chromium: Chromium, page: Path) -> Iterator[Tab]:
    tab = chromium.open(page, WINDOW)
    tab.wait(LIVE)
    yield tab
    assert tab.complaints() == []
    assert tab.requests() == [page.as_uri()], "it needs nothing but itself"
    tab.close()


def bare(tab: Tab) -> None:
    """Leave only the canvas, without cameras and path, and wait until it is drawn in full."""
    tab.run("document.querySelectorAll('[data-layer=cameras],[data-layer=path]')"
            ".forEach((b) => b.getAttribute('aria-pressed') === 'true' && b.click())")  # fmt: skip
    tab.run(f"document.head.insertAdjacentHTML('beforeend', '<style>{ALONE}</style>')")
    rest(tab)


def rest(tab: Tab) -> None:
    """Wait until the view is drawn in full."""
    time.sleep(0.3)
    tab.wait("document.getElementById('viewer').ariaBusy === 'false'", 60)


def difference(a: np.ndarray, b: np.ndarray) -> float:
    """Return the mean difference in gray levels."""
    return float(np.abs(a.astype(float) - b).mean())


def fly_to(tab: Tab, time_s: float) -> None:
    tab.run(f"document.dispatchEvent(new CustomEvent('moment', {{detail: {time_s}}}))")
    rest(tab)


def step_back(tab: Tab) -> None:
    """Go back until the cameras are in front."""
    tab.run("document.querySelector('canvas').focus()")
    for _ in range(6):
        tab.hold("-")
        tab.release("-")
    rest(tab)


def press(tab: Tab, selector: str) -> None:
    """Click where an element is, as a person does."""
    x, y = tab.run(
        f"(() => {{ const e = document.querySelector({selector!r}); e.scrollIntoView({{block: "
        "'center', behavior: 'instant'}); const b = e.getBoundingClientRect();"
        "return [b.x + b.width / 2, b.y + b.height / 2]; })()"
    )
    tab.click(x, y)


def test_the_built_viewer_belongs_to_its_sources() -> None:
    names = [
        "build.js",
        "package-lock.json",
        *(f"src/{p.name}" for p in (VIEWER / "src").iterdir()),
    ]
    sources = hashlib.sha256(b"".join((VIEWER / name).read_bytes() for name in sorted(names)))
    first = (VIEWER.parent / "viewer.js").read_text(encoding="utf-8").partition("\n")[0]
    assert f"sources sha256 {sources.hexdigest()};" in first, "type: make page"
    engine = json.loads((VIEWER / "package.json").read_text())["dependencies"]["playcanvas"]
    licenses = (VIEWER.parent / "viewer.licenses.txt").read_text()
    assert f"PlayCanvas {engine}" in licenses
    assert "Permission is hereby granted, free of charge" in licenses
    assert "://" not in (VIEWER / "package-lock.json").read_text().replace(
        "https://opencollective", ""
    )


@pytest.mark.slow
@pytest.mark.browser
def test_splats_look_as_trained(tab: Tab, page: Path) -> None:
    """Against our own rasterizer, which training uses, from cameras of the film."""
    cameras = RunCameras.read(page.parent)
    splats = thinned_splats(read_splats(page.parent / "splats.ply"), 60_000)
    assert len(splats.means) == 60_000
    times = json.loads(tab.run("document.getElementById('scene').textContent"))["times"]
    bare(tab)
    for number in (1, 6):
        K = scale_intrinsics(cameras.intrinsics[number], 2, 2)
        T = cameras.T_world_camera[number]
        truth = draw(splats, K, T, (640, 360), background=BACKGROUND).bytes()
        fly_to(tab, times[number])
        seen = tab.picture("canvas").astype(float)
        assert np.abs(seen - truth).mean() < 1.5
        assert np.ptp(seen) > 100, "not blank"


def slowdown(seconds: float) -> float:
    """Return the time of a sum over some seconds, relative to the 5 ms of an idle AMD EPYC."""
    start, count = time.thread_time(), round(10 * seconds)
    for _ in range(count):
        sum(range(300_000))
        time.sleep(0.1)
    return (time.thread_time() - start) / count / 0.005


@pytest.mark.slow
@pytest.mark.browser
def test_it_starts_at_once_and_moves_smoothly(chromium: Chromium, page: Path) -> None:
    """On two idle cores without a graphics card: the first picture in 3 s, then 10 a second.

    Other work on the machine can double the processor time of both. Frames may take more only as
    far as a fixed sum does, while the view moves.
    """
    began = chromium.processor_s()
    tab = chromium.open(page, WINDOW)
    tab.wait(LIVE)
    assert chromium.processor_s() - began < 2 * 2 * 3
    tab.run("document.querySelector('canvas').focus()")
    tab.hold("ArrowLeft")
    slower = max(2, slowdown(3))
    began = chromium.processor_s()
    frames = tab.run(
        "new Promise((done) => { let n = 0; const end = performance.now() + 4000;"
        "const next = () => performance.now() > end ? done(n)"
        " : (n++, requestAnimationFrame(next)); next(); })"
    )
    assert (chromium.processor_s() - began) / frames < slower * 2 * 0.1
    tab.release("ArrowLeft")
    tab.close()


@pytest.mark.slow
@pytest.mark.browser
def test_a_view_is_drawn_even_if_the_page_is_held_up(tab: Tab) -> None:
    bare(tab)
    before = tab.picture("canvas")
    tab.run("document.dispatchEvent(new CustomEvent('moment', { detail: 1 }));"
            "for (const end = performance.now() + 600; performance.now() < end;);")  # fmt: skip
    rest(tab)
    assert difference(tab.picture("canvas"), before) > 2


@pytest.mark.slow
@pytest.mark.browser
def test_objects_have_their_names_where_the_camera_sees_them(
    chromium: Chromium, page: Path, tmp_path: Path
) -> None:
    folder = Path(shutil.copytree(page.parent, tmp_path / "named"))
    cameras = RunCameras.read(folder)
    T, K = cameras.T_world_camera[1], scale_intrinsics(cameras.intrinsics[1], 2, 2)
    at = T[:3, :3] @ [0.2, 0.1, 2.0] + T[:3, 3]
    results.export("objects", folder, [(results.objects(HOSTILE, at),)])
    tab = chromium.open(written(folder), WINDOW)
    tab.wait(LIVE)
    times = json.loads(tab.run("document.getElementById('scene').textContent"))["times"]
    fly_to(tab, times[1])
    name = "document.querySelector('.viewer .object')"
    assert tab.run(f"{name}.textContent") == HOSTILE
    x, y, z = np.linalg.inv(T)[:3] @ [*(at - [0, 0.1, 0]), 1]
    expected = K[0, 0] * x / z + K[0, 2], K[1, 1] * y / z + K[1, 2]
    shown = tab.run(
        f"(() => {{ const a = {name}.getBoundingClientRect(),"
        "b = document.querySelector('canvas').getBoundingClientRect();"
        "return [a.x + a.width / 2 - b.x, a.y + a.height - b.y]; })()"
    )
    assert shown == pytest.approx(expected, abs=3)
    press(tab, "[data-layer=objects]")
    rest(tab)
    assert tab.run(f"{name}.hidden") is True
    assert tab.complaints() == []
    tab.close()


@pytest.mark.slow
@pytest.mark.browser
def test_layers_cameras_and_keys(tab: Tab) -> None:
    bare(tab)
    splats = tab.picture("canvas")
    for layer, shares in (
        ("points", (0.2, 0.5)),
        ("cameras", (0.0005, 0.2)),
        ("path", (0.0005, 0.05)),
    ):
        press(tab, "[data-layer=splats]")
        press(tab, f"[data-layer={layer}]")
        step_back(tab)
        drawn = np.any(tab.picture("canvas") != np.round(255 * np.array(BACKGROUND)), axis=2)
        assert shares[0] < drawn.mean() < shares[1], layer
        press(tab, f"[data-layer={layer}]")
        press(tab, "[data-layer=splats]")
        press(tab, "#view-reset")
        rest(tab)
        assert difference(tab.picture("canvas"), splats) < 0.1, "back as before"
    for key in ("w", "ArrowLeft", "+"):
        before = tab.picture("canvas")
        tab.run("document.querySelector('canvas').focus()")
        tab.hold(key)
        time.sleep(0.5)
        tab.release(key)
        rest(tab)
        assert difference(tab.picture("canvas"), before) > 2, key
    press(tab, "#view-reset")
    rest(tab)
    assert difference(tab.picture("canvas"), splats) < 0.1
    x, y = 320, tab.run("document.querySelector('canvas').getBoundingClientRect().y") + 180
    tab.drag((x, y), (x + 80, y))
    rest(tab)
    assert difference(tab.picture("canvas"), splats) > 2


@pytest.mark.slow
@pytest.mark.browser
def test_a_moment_of_the_timeline_and_a_camera_show_their_view(tab: Tab) -> None:
    scene = json.loads(tab.run("document.getElementById('scene').textContent"))
    press(tab, "#timeline .track")
    tab.wait("Number(document.getElementById('view-moment').value) > 0.8")
    assert float(tab.run("document.getElementById('view-moment').value")) == pytest.approx(
        1, abs=0.1
    )
    assert tab.run("document.getElementById('photo').hidden")
    press(tab, "#view-reset")
    rest(tab)
    step_back(tab)
    left, top = tab.run("(() => { const b = document.querySelector('canvas')"
                        ".getBoundingClientRect(); return [b.x, b.y]; })()")  # fmt: skip
    picture = tab.picture("canvas").astype(int)
    # The cameras are drawn in a light blue that nothing else in the room has.
    v, u = np.nonzero(np.abs(picture - (120, 191, 255)).max(axis=2) < 8)
    tab.click(left + float(np.median(u)), top + float(np.median(v)))
    name = tab.run("document.querySelector('#photo p').textContent")
    assert name in [camera["name"] for camera in scene["cameras"]]
    assert tab.run("document.querySelector('#photo img').naturalWidth") == 320
    press(tab, "#photo .next")
    assert tab.run("document.querySelector('#photo p').textContent") != name
    press(tab, "#photo .close")
    assert tab.run("document.getElementById('photo').hidden")
    press(tab, "#view-picture")
    assert not tab.run("document.getElementById('photo').hidden")
    press(tab, "#photo .close")
    assert tab.run("document.getElementById('photo').hidden")


@pytest.mark.slow
@pytest.mark.browser
def test_the_saved_path_is_that_of_the_chosen_views(
    tab: Tab, chromium: Chromium, page: Path, tmp_path: Path
) -> None:
    chromium.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    cameras = RunCameras.read(page.parent)
    times = json.loads(tab.run("document.getElementById('scene').textContent"))["times"]
    for number in (1, 6):
        fly_to(tab, times[number])
        press(tab, "#view-keyframe")
    assert tab.run("document.getElementById('view-save').textContent") == "Save path (2)"
    press(tab, "#view-save")
    file = tmp_path / "camera_path.json"
    tab.wait(file.is_file)
    path = read_path_file(file, (320, 180), np.eye(3))
    for saved, number in enumerate((1, 6)):
        assert path.T_world_camera[saved] == pytest.approx(cameras.T_world_camera[number], abs=1e-4)
        assert path.K[saved][1, 1] == pytest.approx(cameras.intrinsics[number][1, 1], rel=1e-4)
    assert tab.run("document.getElementById('view-save').hidden"), "the next path is a new one"


@pytest.mark.slow
@pytest.mark.browser
@pytest.mark.parametrize("dark", [False, True])
def test_everybody_can_use_it(chromium: Chromium, page: Path, dark: bool) -> None:
    """No fault that axe calls serious, and nothing beyond the edge of a telephone."""
    tab = chromium.open(page, (390, 844), dark=dark)
    tab.wait(LIVE)
    assert tab.run("document.documentElement.scrollWidth") <= 390
    tab.run("document.getElementById('photo').hidden = false")
    # The page's own policy forbids foreign scripts; the debugger may run them.
    tab.run(AXE.read_text(encoding="utf-8") + ";0")
    found = tab.run("axe.run().then((r) => r.violations.map((v) => [v.impact, v.id,"
                    "v.nodes.map((n) => n.html.slice(0, 200)).slice(0, 5)]))")  # fmt: skip
    assert [v for v in found if v[0] in ("serious", "critical")] == []
    tab.close()


@pytest.mark.slow
@pytest.mark.browser
def test_a_still_picture_remains_without_script_or_webgl(page: Path) -> None:
    with Chromium("--disable-3d-apis") as browser:
        for script in (False, True):
            tab = browser.open(page, WINDOW, script=script)
            time.sleep(0.5)
            picture = tab.picture()
            assert not tab.run(LIVE) if script else True
            assert np.ptp(picture[300:400, 200:400]) > 50
            tab.close()


@pytest.mark.slow
@pytest.mark.browser
def test_the_still_picture_returns_when_the_graphics_card_is_lost(tab: Tab) -> None:
    bare(tab)
    before = tab.picture("canvas")
    tab.run("lost = document.querySelector('canvas').getContext('webgl2')"
            ".getExtension('WEBGL_lose_context'); lost.loseContext()")  # fmt: skip
    tab.wait(f"!{LIVE}")
    tab.run("lost.restoreContext()")
    tab.wait(LIVE)
    rest(tab)
    assert difference(tab.picture("canvas"), before) < 0.1


@pytest.mark.slow
@pytest.mark.browser
def test_a_single_splat_is_a_scene_too(chromium: Chromium, page: Path, tmp_path: Path) -> None:
    _, _, splats = splatted.room()
    results.export("splats", tmp_path, [(take(splats, slice(0, 1)),)])
    for name in ("transforms.json", "trajectory.tum"):
        shutil.copy(page.parent / name, tmp_path / name)
    tab = chromium.open(written(tmp_path), WINDOW)
    tab.wait(LIVE)
    assert tab.complaints() == []
    tab.close()


@pytest.mark.slow
def test_the_page_is_made_in_seconds(page: Path) -> None:
    began = time.process_time()
    written(page.parent)
    assert time.process_time() - began < 10


@pytest.mark.slow
@pytest.mark.browser
def test_a_moment_in_another_place_has_no_view(chromium: Chromium, tmp_path: Path) -> None:
    _, views, splats = splatted.room()
    returned = np.arange(len(views.index)) >= 3
    away = dataclasses.replace(views, pts_ns=views.pts_ns + 20 * 10**9 * returned)
    other = dataclasses.replace(views, pts_ns=views.pts_ns + 8 * 10**9)
    for model in ("transforms", "trajectory", "splats"):
        results.export(model, tmp_path, [(away, splats)])
    results.export("trajectory", tmp_path / "places" / "1", [(other, splats)])
    tab = chromium.open(written(tmp_path), WINDOW)
    tab.wait(LIVE)
    steps = np.linalg.norm(np.diff(views.T_world_camera[:, :3, 3], axis=0), axis=1)
    caption = tab.run("document.querySelector('.map figcaption').textContent")
    assert f"from above: {amount(steps.sum() - steps[2])} " in caption
    for time_s, shown_s in ((10, 0), (21, 21)):
        fly_to(tab, time_s)
        shown = float(tab.run("document.getElementById('view-moment').value"))
        assert shown == pytest.approx(shown_s, abs=0.1)
    tab.close()
