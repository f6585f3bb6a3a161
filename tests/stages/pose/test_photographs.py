"""Photographs of two orientations are posed together; those that cannot be posed are named."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context, Loss
from stages.keyframe import every
from tests.stages.pose.test_pose import pose
from tests.support.image_folders import save
from tests.support.media import read, sample
from tests.support.scenes import Segment, film, trajectory_error


@pytest.mark.slow
def test_landscape_portrait_and_a_stranger(tmp_path: Path) -> None:
    segments = [Segment("truck-right", 1.5), Segment("pan-left", 0.8), Segment("dolly-in", 1.2)]
    truth = film(segments, 0, width=400, height=240)
    taken = np.arange(0, len(truth), 9)
    for n, i in enumerate(taken):
        image = truth.images[i]
        # 4:3 and 3:4 around the center, as a phone that is held both ways sees it.
        save(tmp_path / f"{n}.png", image[:, 40:360] if n % 3 else image[:, 110:290])
    stranger = np.random.default_rng(0).integers(0, 255, (24, 32, 3), np.uint8)
    save(tmp_path / "stranger.png", stranger.repeat(10, axis=0).repeat(10, axis=1))
    keyframe = every.Model(every.Config())
    keyframe.open(Context())
    for clip in sample(read(tmp_path, "images"), "dense"):
        keyframe.process(clip)
    views, events = pose(keyframe.finish(), features=600, attempts=1)
    assert [event.what for event in events if isinstance(event, Loss)] == ["image stranger.png"]
    assert len(views.index) == len(taken)
    error = trajectory_error(views.T_world_camera, truth.T_world_camera[taken])
    assert error.percent < 0.5
    # On the canvas both have a longer side of 320 px, which shows 320 and 240 px of the film.
    zoom = np.where(views.index % 3, 1, 320 / 240)
    assert views.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[0] * zoom, rel=0.05)
