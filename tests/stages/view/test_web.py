"""A run in the browser: the scene follows the files, and only the token opens the page."""

import dataclasses
import json
import os
import shutil
import socket
import time
from pathlib import Path

import numpy as np
import pytest

from pipeline.atomic import write_text
from pipeline.cli.view import _advice
from pipeline.contract import Context
from pipeline.contract.event_feed import FEED, append_to_feed
from pipeline.contract.recording import NEWEST
from pipeline.contract.stage import options_of
from pipeline.contract.viewer import VIEW, find_viewer
from pipeline.errors import UsageError
from stages._formats.gaussian_ply_reader import read_splats
from stages._gaussians.turned_splats import moved_splats
from stages._geometry.transforms import rotation_from_wxyz
from tests.support import results, splat_scenes

pytest.importorskip("viser", reason="viser is an extra: pip install 'reel3d[web]'")

import viser
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from stages.view._guarded_server import address_of, listen, serving
from stages.view._run_page import RunPage
from stages.view._run_panel import MAIN, RunPanel
from stages.view._run_scene import RunScene
from tests.support.browser import fetch, look

TOKEN = "s3cret-token"


@pytest.fixture(scope="module")
def page():
    """A guarded server and its address."""
    listener = listen("127.0.0.1", 18080)
    with serving(listener, TOKEN) as server:
        yield server, address_of(listener, TOKEN)


@pytest.fixture
def server(page):
    page[0].scene.reset()
    page[0].gui.reset()
    return page[0]


@pytest.fixture
def run_folder(tmp_path):
    folder = tmp_path / "run"
    folder.mkdir()
    for model in ("points", "trajectory", "transforms"):
        results.export(model, folder, [(results.views(), results.points())])
    return folder


def replace(folder: Path, model: str, *messages) -> None:
    results.export(model, folder, [messages])


def test_only_the_token_opens_the_page(page):
    _, address = page
    status, text = fetch(address)
    assert status == 200
    assert "<title>" in text
    root = address.removesuffix(f"{TOKEN}/")
    for wrong in (root, f"{root}{TOKEN[:-1]}/", f"{root}?{TOKEN}", f"{root}index.html"):
        assert fetch(wrong) == (
            403,
            "Open the complete address that reel3d printed: it contains a token.\n",
        )
        with pytest.raises(InvalidStatus):
            look(wrong, bool)
    assert look(address, bool)


def test_a_viewer_that_stalls_holds_up_nobody(server, page):
    _, address = page
    protocol = f"viser-v{viser.__version__}"
    url = address.replace("http", "ws").rstrip("/")
    with connect(url, subprotocols=[protocol], max_queue=1, close_timeout=0.1):
        for step in range(4):
            # More than the buffers of a connection hold.
            xyz = np.full((10**6, 3), step, np.float32)
            server.scene.add_point_cloud("/cloud", xyz, (0, 0, 0), precision="float32")
            seen = look(address, lambda seen: any(m["type"] == "PointCloudMessage" for m in seen))
            assert seen


def test_a_port_in_use_is_passed_over():
    with listen("127.0.0.1", 18200) as first:
        port = first.getsockname()[1]
        with listen("127.0.0.1", port) as second:
            assert second.getsockname()[1] > port
    with pytest.raises(UsageError, match=r"cannot listen on 192\.0\.2\.1 port 18200 \(Cannot assi"):
        listen("192.0.2.1", 18200)


def test_an_address_of_the_network_names_this_computer():
    with listen("0.0.0.0", 18300) as listener:
        port = listener.getsockname()[1]
        assert address_of(listener, "") == f"http://{socket.gethostname()}:{port}/"


def test_the_scene_is_that_of_the_files(server, run_folder):
    scene = RunScene(server, run_folder, most_points=10**6, most_splats=10**6)
    scene.update()
    cloud = server.scene.get_handle_by_name("/cloud/points")
    assert np.array_equal(cloud.points, results.points().xyz)
    assert np.array_equal(cloud.colors, results.points().rgb)
    views = results.views()
    for k, index in enumerate(views.index.tolist()):
        frustum = server.scene.get_handle_by_name(f"/cameras/{index}")
        T = views.T_world_camera[k]
        assert frustum.position == pytest.approx(T[:3, 3])
        assert rotation_from_wxyz(frustum.wxyz) == pytest.approx(T[:3, :3], abs=1e-6)
        assert 2 * np.tan(frustum.fov / 2) == pytest.approx(48 / 61)
        # The red channel of the first pixel: not blue, and of the right image.
        assert frustum.image[0, 0] == pytest.approx(views.images[k][0, 0], abs=25)
    assert scene.last_pose_s == pytest.approx(views.pts_ns[-1] / 1e9)
    assert scene.problems == {}


def test_what_grows_moves_or_breaks_is_followed(server, run_folder):
    scene = RunScene(server, run_folder, most_points=1000, most_splats=1000)
    scene.update()
    assert len(server.scene.get_handle_by_name("/cloud/points").points) == 1000
    first = server.initial_camera.position
    more = results.views(9)
    moved = more.T_world_camera.copy()
    moved[:, :3, 3] += [100, 0, 0]
    cloud = results.points()
    replace(run_folder, "transforms", results.views(9, T_world_camera=moved))
    replace(
        run_folder,
        "points",
        results.points(
            xyz=cloud.xyz[:500] + np.float32([100, 0, 0]),
            rgb=cloud.rgb[:500],
            normals=cloud.normals[:500],
            mesh=False,
        ),
    )
    scene.update()
    assert len(server.scene.get_handle_by_name("/cloud/points").points) == 500
    assert len(scene.cameras.index) == 9
    frustum = server.scene.get_handle_by_name(f"/cameras/{more.index[-1]}")
    assert frustum.position == pytest.approx(moved[-1, :3, 3])
    assert server.initial_camera.position[0] > first[0] + 90
    (run_folder / "points.ply").write_bytes(b"ply\nno more")
    (run_folder / "transforms.json").unlink()
    scene.update()
    scene.update()
    assert "points.ply is not a PLY file" in scene.problems["points.ply"]
    assert len(server.scene.get_handle_by_name("/cloud/points").points) == 500
    assert scene.cameras is None
    assert server.scene.get_handle_by_name(f"/cameras/{more.index[-1]}") is None


def test_splats_keep_shape_and_color(server, run_folder):
    splats = splat_scenes.scene(count=200)
    # A huge one must not cost the small ones their shape.
    splats.log_scales.flags.writeable = True
    splats.log_scales[0] = np.log(50.0)
    replace(run_folder, "splats", splats)
    RunScene(server, run_folder, most_points=10**6, most_splats=10**6).update()
    shown = server.scene.get_handle_by_name("/splats/gaussians")
    rows = shown.buffer
    assert rows[:, :3].copy().view(np.float32) * shown.scale == pytest.approx(splats.means, 1e-5)
    upper = rows[:, 4:7].copy().view(np.float16).astype(np.float64) * shown.scale**2
    written = read_splats(run_folder / "splats.ply")
    axes = rotation_from_wxyz(written.quats) * np.exp(written.log_scales)[:, None, :]
    truth = (axes @ axes.swapaxes(1, 2)).reshape(-1, 9)[:, [0, 1, 2, 4, 5, 8]]
    size = np.abs(truth).max(axis=1, keepdims=True)
    assert np.abs((upper - truth) / size).max() < 2e-3
    color = np.clip(0.5 + 0.28209479 * splats.sh[:, 0], 0, 1)
    rgba = rows[:, 7].copy().view(np.uint8).reshape(-1, 4) / 255
    assert rgba[:, :3] == pytest.approx(color, abs=0.003)
    assert rgba[:, 3] == pytest.approx(1 / (1 + np.exp(-splats.opacity_logits)), abs=0.003)


def test_a_place_that_the_camera_has_left_can_be_chosen_until_it_is_gone(server, run_folder):
    cloud, earlier = results.points(), run_folder / "places" / "earlier-1"
    replace(earlier, "points", results.points(xyz=cloud.xyz + np.float32(5)))
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000)

    def shown() -> np.ndarray:
        page.update()
        return server.scene.get_handle_by_name("/cloud/points").points

    page.update()
    assert page.panel._places.options == (MAIN, "earlier-1")
    page.choose("earlier-1")
    assert shown() == pytest.approx(cloud.xyz + 5, abs=1e-5)
    shutil.rmtree(earlier)
    assert shown() == pytest.approx(cloud.xyz, abs=1e-5)


def test_events_are_shown_while_a_cloud_is_still_being_read(server, run_folder, monkeypatch):
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000)
    page.update()
    (run_folder / FEED).parent.mkdir(exist_ok=True)

    def slowly() -> None:
        event = {"kind": "camera", "label": "pan-left", "start_s": 1.0, "end_s": 2.0}
        append_to_feed(run_folder, [json.dumps(event) + "\n"])
        end = time.monotonic() + 20
        while "pan-left" not in page.panel._events.content:
            assert time.monotonic() < end
            time.sleep(0.02)

    monkeypatch.setattr(page.scene, "update", slowly)
    page.update()


def test_the_whole_of_a_long_way_can_be_chosen(server, run_folder):
    xyz = results.points().xyz + np.float32(5)
    replace(run_folder / "joined", "points", results.points(xyz=xyz))
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000)
    page.update()
    assert page.panel._places.options == (MAIN, "joined")
    page.choose("joined")
    page.update()
    assert server.scene.get_handle_by_name("/cloud/points").points == pytest.approx(xyz, abs=1e-5)
    replace(run_folder / "joined", "trajectory", results.views())
    (run_folder / "manifest.json").write_text('{"exit_code": 0}')
    page = RunPage(server, run_folder / "joined", most_points=10**6, most_splats=1000)
    page.update()
    assert len(server.scene.get_handle_by_name("/cameras/path").points) == 5
    assert "Finished</div><div>6 keyframes with a pose" in page.panel._state.content


def test_a_browser_cannot_choose_another_folder(server, run_folder, tmp_path):
    chosen: list[str] = []
    scene = RunScene(server, run_folder, most_points=1000, most_splats=1000)
    places = RunPanel(server, run_folder, scene, title="run", choose_place=chosen.append)._places
    for value in (str(tmp_path), MAIN):
        # As viser takes a message of a browser.
        places._impl.value = value
        places._impl.update_cb[0](None)
    assert chosen == [MAIN]


def test_a_run_may_lie_in_a_folder_named_places(server, run_folder, tmp_path):
    kitchen = shutil.copytree(run_folder, tmp_path / "places" / "kitchen")
    (kitchen / "config.yaml").touch()
    (kitchen / "manifest.json").write_text('{"exit_code": 0}')
    (kitchen / "trajectory.tum").write_text("no pose\n")
    page = RunPage(server, kitchen, most_points=1000, most_splats=1000)
    page.update()
    assert "Finished" in page.panel._state.content
    assert "trajectory.tum" in page.panel._state.content


def test_images_outside_the_run_are_not_shown(server, run_folder):
    secret = run_folder.parent / "000000.jpg"
    shutil.copy(next((run_folder / "images").iterdir()), secret)
    text = (run_folder / "transforms.json").read_text().replace('"images/', '"images/../../')
    (run_folder / "transforms.json").write_text(text)
    scene = RunScene(server, run_folder, most_points=1000, most_splats=1000)
    scene.update()
    assert server.scene.get_handle_by_name("/cameras/0").image is None


def test_the_panel_tells_state_picture_and_events(server, run_folder):
    scene = RunScene(server, run_folder, most_points=1000, most_splats=1000)
    panel = RunPanel(server, run_folder, scene, title="run")
    frames = results.clips()[-1][0]
    replace(run_folder, "preview", frames)
    event = {"start_s": 61.25, "end_s": 3723, "label": "<b>pan-left</b>", "kind": "camera"}
    (run_folder / "events.jsonl").write_text(json.dumps(event) + "\nno event\n")
    scene.update()
    panel.update()
    last_s = frames.pts_ns[-1] / 1e9
    assert f"Live; newest picture at {last_s:.1f} s" in panel._state.content
    assert "6 keyframes with a pose, the last at" in panel._state.content
    assert panel._picture.visible
    assert np.abs(panel._picture.image.astype(int) - frames.images[-1]).mean() < 8
    assert "1:01.2–1:02:03.0" in panel._events.content
    assert "&lt;b&gt;pan-left&lt;/b&gt;" in panel._events.content
    os.utime(run_folder / "preview.jpg", (0, 0))
    panel.update()
    assert "Not finished yet; no new picture for" in panel._state.content
    (run_folder / "manifest.json").write_text('{"exit_code": 4}')
    panel.update()
    assert "Finished; some results are missing" in panel._state.content


def test_the_panel_tells_whether_the_camera_is_tracked(server, tmp_path):
    scene = RunScene(server, tmp_path, most_points=1000, most_splats=1000)
    panel = RunPanel(server, tmp_path, scene, title=tmp_path.name)

    def said(**metrics: float) -> str:
        rows = [{"stage": "decode/camera", "dropped_share": 0.25}, {"stage": "pose/x", **metrics}]
        lines = "".join(json.dumps(row) + "\n" for row in rows)
        write_text(tmp_path / "metrics.jsonl", lines)
        scene.update()
        panel.update()
        return panel._state.content

    assert "No place yet" in said()
    assert "25% of the frames were dropped" in said()
    replace(tmp_path, "transforms", results.views(), results.points())
    assert "Tracking: 6 keyframes with a pose" in said(lost_keyframes_count=0)
    assert "Lost: show it a place that it has seen before" in said(lost_keyframes_count=3)
    replace(tmp_path, "trajectory", results.views())
    frames = results.clips()[-1][0]
    replace(tmp_path, "preview", dataclasses.replace(frames, pts_ns=frames.pts_ns + 60 * 10**9))
    assert "No new keyframes: the camera rests" in said(lost_keyframes_count=0)
    replace(tmp_path, "preview", frames)
    assert "Tracking" in said()
    os.utime(tmp_path / "preview.jpg", (0, 0))
    assert "Tracking" not in said()


def test_the_page_follows_the_newest_part_of_a_camera_run(server, run_folder, tmp_path):
    yard = tmp_path / "yard"
    shutil.copytree(run_folder, yard / "first")
    write_text(yard / NEWEST, "first")
    page = RunPage(server, yard, most_points=1000, most_splats=1000)
    page.update()
    first = page.scene
    assert server.scene.get_handle_by_name("/cameras/7") is not None
    (yard / "first" / "joined").mkdir()
    page.choose("joined")
    (yard / "next").mkdir()
    write_text(yard / NEWEST, "next")
    page.update()
    assert page.scene is not first
    assert page._shown == yard / "next", "it has no such place"
    assert page.scene.cameras is None
    assert server.scene.get_handle_by_name("/cameras/7") is None
    assert "next" in page.panel._state.content


@pytest.mark.parametrize(
    ("out", "options", "why"),
    [
        (None, {}, "is not a run folder; `reel3d run` prints the one it made"),
        (Path("a.html"), {}, "the page in the browser is not written to a file"),
        (None, {"wait": True, "host": "192.0.2.1"}, "cannot listen on 192.0.2.1 port 8080"),
    ],
)
def test_a_page_that_cannot_be_is_one_line(tmp_path, out, options, why):
    config = options_of(VIEW, "web")(**options)
    with pytest.raises(UsageError) as caught:
        find_viewer("web")(config, Context()).show(tmp_path, out)
    assert why in str(caught.value)


def test_places_times_and_another_run_can_be_chosen(server, run_folder, tmp_path):
    second = run_folder / "places" / "1"
    other = tmp_path / "other"
    shutil.copytree(run_folder, other)
    turn = rotation_from_wxyz(np.array([0.9, 0.1, -0.3, 0.2]))
    views = results.views()
    poses = views.T_world_camera.copy()
    poses[:, :3, 3] = 2.5 * poses[:, :3, 3] @ turn.T + [1, 2, 3]
    poses[:, :3, :3] = turn @ poses[:, :3, :3]
    cloud = results.points()
    moved = results.points(xyz=(2.5 * cloud.xyz @ turn.T + [1, 2, 3]).astype(np.float32))
    for model in ("points", "trajectory", "transforms"):
        results.export(model, other, [(results.views(T_world_camera=poses), moved)])
    splats = splat_scenes.scene(count=50)
    replace(other, "splats", moved_splats(splats, 2.5, turn, np.array([1, 2, 3])))
    second.mkdir(parents=True)
    results.export("points", second, [(results.points(xyz=cloud.xyz + np.float32(5)),)])
    results.export("events", run_folder, [(results.actions((0.0, 0.3, "pan-left", "camera")),)])
    (run_folder / "manifest.json").write_text('{"exit_code": 0}')
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000, compare=other)
    page.update()
    there = server.scene.get_handle_by_name("/compared/cloud/points").points
    np.testing.assert_allclose(there, cloud.xyz, atol=1e-4)
    node = server.scene.get_handle_by_name("/compared/splats/gaussians")
    centers = node.buffer[:, :3].copy().view(np.float32) * node.scale
    np.testing.assert_allclose(centers, splats.means, atol=1e-4)
    moment = page.panel.moment(float(views.pts_ns[2] / 1e9))
    assert moment.camera == 2
    assert [label for _, _, label in moment.events] == ["pan-left"]
    page.choose("1")
    page.update()
    np.testing.assert_allclose(
        server.scene.get_handle_by_name("/cloud/points").points, cloud.xyz + 5, atol=1e-5
    )
    later = results.views(pts_ns=views.pts_ns + 20 * 10**9)
    for model in ("trajectory", "transforms"):
        replace(second, model, later, cloud)
    page.update()
    assert page.panel.moment(float(later.pts_ns[3] / 1e9)).camera == 3
    assert page.panel.moment(float(views.pts_ns[3] / 1e9)).camera is None
    assert page.panel.moment(100.0).camera == 5, "it rests there"


def test_the_run_of_another_camera_is_not_aligned_by_frame_numbers(server, run_folder, tmp_path):
    poses = results.views().T_world_camera.copy()
    poses[:, 1, 3] += np.ptp(poses[:, :3, 3], axis=0).max() * (np.arange(len(poses)) % 2)
    other = tmp_path / "other"
    other.mkdir()
    results.export("transforms", other, [(results.views(T_world_camera=poses),)])
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000, compare=other)
    page.update()
    assert "take different ways" in page.compared.problems["alignment"]


def test_a_cutaway_is_another_place_also_in_a_compared_run(server, run_folder):
    second, cloud = run_folder / "places" / "1", results.points()
    second.mkdir(parents=True)
    for folder, tenths in ((run_folder, (0, 1, 2, 30, 31, 32)), (second, range(10, 22, 2))):
        for model in ("points", "trajectory", "transforms"):
            index = np.array(tenths)
            replace(folder, model, results.views(index=index, pts_ns=index * 10**8), cloud)
    (run_folder / "manifest.json").write_text('{"exit_code": 0}')
    page = RunPage(server, run_folder, most_points=10**6, most_splats=1000, compare=run_folder)
    page.update()
    assert [page.panel.moment(at_s).camera for at_s in (0.3, 1.5, 2.9)] == [2, None, 3]
    page.choose("1")
    page.update()
    assert page.compared is not None
    assert page.compared.folder == second


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_all_addresses_of_ipv6_include_those_of_ipv4() -> None:
    with listen("::", 18300) as listener:
        socket.create_connection(("127.0.0.1", listener.getsockname()[1]), timeout=5).close()


def test_the_advice_for_ssh_forwards_to_the_address_of_the_page(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.7 50000 192.0.2.9 22")
    assert "-L '8080:[::1]:8080' " in _advice("http://[::1]:8080/")
