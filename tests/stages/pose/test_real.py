"""Keyframes and poses on real clips, from the file on."""

from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context, Keyframes, Source, Views, Warn
from pipeline.contract.stage import find, options_of
from pipeline.errors import PartNotMade
from stages._geometry.transforms import align_sim3
from tests.support.replay import growing_keyframes, live_stages

pytestmark = pytest.mark.data


def opened(step: str, model: str, **options: int):
    stage = find(step, model)(options_of(step, model)(**options))
    stage.open(Context(threads=2))
    return stage


def keyframes_of(path: Path, **options: int) -> Keyframes:
    reader = opened("decode", "images" if path.is_dir() else "pyav", **options).process(
        Source(uri=str(path), shown=path.name, name="clip")
    )
    sample, flow, keyframe = (
        opened("sample", "adaptive"),
        opened("flow", "dis"),
        opened("keyframe", "parallax"),
    )
    for frames in sample.process(reader):
        keyframe.process(frames, flow.process(frames))
    reader.close()
    return keyframe.finish()


def posed(path: Path) -> Views:
    return opened("pose", "colmap").process(keyframes_of(path))


@pytest.mark.parametrize(
    "clip", ["sfm-clips-anysplat/llff_horns.mp4", "sfm-clips-gsplat/viewer_garden_480p.mp4"]
)
@pytest.mark.slow
def test_every_keyframe_is_posed(data: Path, clip: str):
    views = posed(data / clip)
    assert len(views.index) >= 0.95 * views.candidates
    assert views.candidates >= 10
    assert np.median(views.points_error_px) < 1


@pytest.mark.slow
def test_a_drive_with_known_intrinsics(data: Path):
    folder = data / "kitti-seq1"
    views = posed(folder / "image_l")
    assert len(views.index) == views.candidates
    # calib.txt holds for the 1226 columns of the files.
    focal_px = 707.0912 * views.images.shape[2] / 1226
    np.testing.assert_allclose(views.intrinsics[:, 0, 0], focal_px, rtol=1e-3)
    true = np.loadtxt(folder / "poses.txt").reshape(-1, 3, 4)[views.index, :, 3]
    s, R, t = align_sim3(views.T_world_camera[:, :3, 3], true)
    off = s * views.T_world_camera[:, :3, 3] @ R.T + t - true
    assert np.sqrt(np.mean(np.sum(off**2, axis=1))) < 0.03


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clip", "why"),
    [
        ("surveillance-opencv/768x576.avi", "no parallax: the camera stands still ("),
        ("surveillance-intel/car-detection.mp4", "no parallax: the camera stands still ("),
        ("action-intel-asl/again.mkv", "no parallax: the camera stands still ("),
        ("sfm-clips-vggt/room.mp4", "too little overlap: only "),
    ],
)
def test_what_cannot_be_posed_says_why(data: Path, clip: str, why: str):
    with pytest.raises(PartNotMade) as failure:
        posed(data / clip)
    assert str(failure.value).startswith(why)


@pytest.mark.slow
def test_a_film_of_two_rooms(data: Path):
    keyframes = keyframes_of(data / "field/two_places.mp4", max_side=320)
    places = opened("pose", "colmap", features=800).process(keyframes)
    assert [len(set(keyframes.shot[np.isin(keyframes.index, p.index)])) for p in places] == [1, 1]
    assert sum(len(place.index) for place in places) == len(keyframes.index)
    first = min(places, key=lambda place: place.index[0])
    true = np.load(data / "field/truth.npz")["c2w"][first.index, :3, 3]
    s, R, t = align_sim3(first.T_world_camera[:, :3, 3], true)
    off = s * first.T_world_camera[:, :3, 3] @ R.T + t - true
    path = np.linalg.norm(np.diff(true, axis=0), axis=1).sum()
    assert np.sqrt(np.mean(np.sum(off**2, axis=1))) < 0.01 * path


def followed(path: Path, *words: str) -> tuple[list[Views], list[str]]:
    """Return the states of the place and the warnings while a clip passes preset live."""
    events = []
    stages = live_stages(path, words, events.append)
    states = (stages["pose"].process(some) for _, some in growing_keyframes(path, stages))
    grown = [views for views in states if views is not None]
    return grown, [one.text for one in events if isinstance(one, Warn)]


@pytest.mark.slow
def test_a_slow_pan_by_hand_becomes_a_place_that_keeps_its_points(data: Path):
    """Its depth is wrong: the camera hardly moves, and the bed and a mirror do."""
    grown, warnings = followed(data / "action-sam2/bedroom.mp4", "keyframe.interval_s=null")
    assert min(len(views.points) for views in grown) >= 60
    assert len(grown[-1].index) == grown[-1].candidates
    assert any("the poses are not reliable" in text for text in warnings)


@pytest.mark.slow
def test_a_fixed_camera_above_a_road_says_once_that_it_does_not_move(data: Path):
    """The cars cause keyframes; with the small step, as many as from a camera that pans."""
    grown, warnings = followed(data / "surveillance-intel/car-detection.mp4", "keyframe.step=0.01")
    assert not grown
    assert [text.split(":")[0] for text in warnings] == ["no parallax yet"]
