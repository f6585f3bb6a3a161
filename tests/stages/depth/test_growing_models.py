"""Every model does only what is new when a place grows, and still reports on all of it."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from pipeline.contract import Context, Metric, Views, Warn
from pipeline.errors import PartNotMade
from stages.depth import plane_sweep, stereo, transformer
from stages.depth._growing.growing_depth import AGAIN, select_views
from tests.support.depth_checkpoints import save
from tests.support.scenes import Truth
from tests.support.stereo_scenes import stereo_film, stereo_views


@pytest.fixture(scope="module")
def film() -> Truth:
    return stereo_film(range(0, 56, 7))


@pytest.fixture(scope="module")
def views(film: Truth) -> Views:
    return replace(stereo_views(film), scale="arbitrary", incremental=True)


@pytest.fixture(scope="module")
def true(film: Truth, views: Views) -> np.ndarray:
    return np.stack([film.depth(i) for i in views.index.tolist()]).astype(np.float32)


class Grown:
    """An open stage, and what it reported about the last state."""

    def __init__(self, module: Any, **options: Any) -> None:
        self.heard: list[Any] = []
        self.delay_s = 0.0
        self.stage = module.Model(module.Config(**options))
        self.stage.open(Context(grows=True, report=self.heard.append, delay_s=lambda: self.delay_s))

    def state(self, views: Views, rows: range | None = None) -> np.ndarray:
        """Return the depth of some views of a growing place, or of its last state."""
        self.heard.clear()
        if rows is not None:
            views = replace(select_views(views, list(rows)), growing=True)
        return self.stage.process(views).depth

    def to_the_end(self, views: Views) -> np.ndarray:
        for count in range(3, len(views.index) + 1):
            self.state(views, range(count))
        return self.state(views)

    @property
    def warnings(self) -> str:
        return "\n".join(event.text for event in self.heard if isinstance(event, Warn))


def calls_of(module: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    calls, function = list[Any](), getattr(module, name)
    monkeypatch.setattr(
        module, name, lambda *given, **named: calls.append(given) or function(*given, **named)
    )
    return calls


def right_share(depth: np.ndarray, true: np.ndarray) -> float:
    return float(np.mean(np.abs(depth / true - 1) < 0.03))


def scaled(views: Views, factor: float) -> Views:
    poses = views.T_world_camera.copy()
    poses[:, :3, 3] *= factor
    return replace(views, T_world_camera=poses, points=views.points * factor)


@pytest.mark.parametrize(
    ("module", "work", "each"), [(stereo, "sgbm", 1), (plane_sweep, "sweep", 2)]
)
def test_older_views_are_not_matched_again(
    module: Any,
    work: str,
    each: int,
    views: Views,
    true: np.ndarray,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    at_once = right_share(Grown(module).state(replace(views, incremental=False)), true)
    calls = calls_of(module, work, monkeypatch)
    assert right_share(Grown(module).to_the_end(views), true) > at_once - 0.04 > 0.6
    assert len(calls) <= each * len(true)


def test_pairs_follow_the_scale_and_the_focal_length(views: Views) -> None:
    grown = Grown(stereo)
    first = grown.state(views, range(3))
    assert np.shares_memory(grown.state(scaled(views, 1.0002), range(3)), first)
    np.testing.assert_allclose(grown.state(scaled(views, 2), range(3)), 2 * first, rtol=1e-4)
    # A longer focal length makes all pairs deeper, also those that were matched before.
    longer = replace(views, intrinsics=views.intrinsics @ np.diag([1.2, 1.2, 1]))
    ratio = grown.state(longer, range(6)) / Grown(stereo).state(longer, range(6))
    assert np.nanmedian(ratio, axis=(1, 2)) == pytest.approx(1, abs=0.005)


def test_pairs_are_matched_again_if_their_images_change(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    grown, views = Grown(stereo), select_views(views, list(range(5)))
    grown.state(views, range(5))
    calls = calls_of(stereo, "sgbm", monkeypatch)
    lens = replace(
        views, **{name: np.roll(getattr(views, name), 2, 1) for name in ("images", "right")}
    )
    grown.state(lens, range(5))
    assert len(calls) == AGAIN
    grown.state(lens)
    assert len(calls) == 5
    masks = np.zeros(views.images.shape[:3], np.bool_)
    masks[1, 80:90, 150:160] = True
    assert np.isnan(grown.state(replace(lens, masks=masks))[masks]).all()
    assert len(calls) == 6


def test_a_place_that_was_left_keeps_its_pairs(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    grown, calls = Grown(stereo), calls_of(stereo, "sgbm", monkeypatch)
    for rows in (range(2), range(2, 4), range(4), range(1, 4)):
        grown.state(views, rows)
    assert len(calls) == 4
    assert int(views.index[0]) not in grown.stage._maps


def test_late_pairs_are_matched_at_a_smaller_size(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stereo, "QUICK_SIDE_PX", 160)
    grown, calls = Grown(stereo), calls_of(stereo, "sgbm", monkeypatch)
    grown.state(views, range(1))
    grown.delay_s = 2.0
    grown.state(views, range(2))
    assert [left.shape[1] for left, *_ in calls] == [320, 160]


def test_bad_pairs_are_reported_with_every_state(views: Views) -> None:
    assert views.right is not None
    grown = Grown(stereo)
    for _ in range(2):
        grown.state(replace(views, right=np.roll(views.right, 2, 1)), range(3))
        assert "not rectified" in grown.warnings
    grown = Grown(stereo)
    for _ in range(2):
        with pytest.raises(PartNotMade, match="swapped"):
            grown.state(replace(views, images=views.right, right=views.images), range(3))


def predicting(
    near: np.ndarray, views: Views, folder: Path, **options: Any
) -> tuple[Grown, list[int]]:
    """Return a stage whose network predicts `near`, and the views that it was asked for."""
    grown = Grown(transformer, checkpoint=str(save("depth_anything", folder)), **options)
    rows, asked = {image.tobytes(): row for row, image in enumerate(views.images)}, list[int]()

    def maps(images: np.ndarray, _: None) -> Iterator[np.ndarray]:
        for image in images:
            asked.append(rows[image.tobytes()])
            yield near[asked[-1]]

    grown.stage._predictor.maps = maps
    return grown, asked


@pytest.mark.parametrize("fuse", ["multiview", "none"])
def test_a_network_sees_each_view_once(
    fuse: str, views: Views, true: np.ndarray, tmp_path: Path
) -> None:
    gain = np.linspace(5, 9, len(true), dtype=np.float32)[:, None, None]
    grown, asked = predicting(gain / true + 0.3, views, tmp_path, fuse=fuse)
    assert right_share(grown.to_the_end(views), true) > 0.95
    assert right_share(grown.state(scaled(views, 2)), 2 * true) > 0.95
    assert sorted(asked) == list(range(len(true)))
    assert not grown.warnings


def test_a_view_without_points_gets_the_scale_of_those_before(
    views: Views, true: np.ndarray, tmp_path: Path
) -> None:
    names, kept = ("observed_view", "observed_point", "observed_xy"), views.observed_view != 4
    views = replace(views, **{name: getattr(views, name)[kept] for name in names})
    grown, _ = predicting(7 / true, views, tmp_path, fuse="none")
    assert right_share(grown.to_the_end(views)[4], true[4]) > 0.95
    assert grown.warnings.startswith("1 of 8 views have fewer than 8 points")


def test_a_network_that_fails_leaves_the_measured_depth(
    views: Views, true: np.ndarray, tmp_path: Path
) -> None:
    grown, _ = predicting(true * np.nan, views, tmp_path)
    assert right_share(grown.to_the_end(views), true) > 0.7
    assert "infinity) in 8 of 8 views" in grown.warnings
    assert "is not used in 8 of 8 views" in grown.warnings
    grown, _ = predicting(true * np.nan, views, tmp_path, fuse="none")
    with pytest.raises(PartNotMade, match="has 0 with a prediction"):
        grown.state(views, range(3))


def test_a_prompted_network_fills_a_growing_place(views: Views, tmp_path: Path) -> None:
    grown = Grown(transformer, checkpoint=str(save("prompt_depth_anything", tmp_path)))
    assert np.isfinite(grown.to_the_end(views)).mean() > 0.99
    figures = {event.name: event.value for event in grown.heard if isinstance(event, Metric)}
    assert 0.01 < figures["depth_filled_share"] < 0.3


def test_a_network_that_failed_in_a_place_is_reported_after_the_return(
    views: Views, true: np.ndarray, tmp_path: Path
) -> None:
    near = 7 / true
    near[:2, :4] = np.nan
    stays, leaves = (predicting(near, views, tmp_path, fuse="none")[0] for _ in range(2))
    for rows in (range(4), range(5)):
        leaves.state(views, range(5, 8))
        assert not leaves.warnings
        stays.state(views, rows)
        leaves.state(views, rows)
        assert "non-finite" in stays.warnings
        assert leaves.warnings == stays.warnings
