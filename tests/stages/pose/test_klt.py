"""Features that SIFT does not find again are tracked, exactly and only where needed."""

from dataclasses import replace
from functools import cache

import cv2
import numpy as np
import pytest

from pipeline.contract import Keyframes
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.klt import with_tracks
from stages.pose._matching.pairs import match_new, pack_matches, unpack_matches
from tests.stages.pose.test_pose import keyframes, keyframes_of
from tests.support.scenes import Truth
from tests.support.scenes.films import film
from tests.support.scenes.paths import Segment

MOST = 550
SIFT = SiftFrontEnd(fast=True)


@cache
def filmed(move: str) -> tuple[Keyframes, Truth]:
    truth = film([Segment(move, 2.0)], 3, fps=3)
    return keyframes_of(truth, 1), truth


def tracks(shown: Keyframes, before: Features | None = None) -> tuple[np.ndarray, np.ndarray]:
    """Return where the tracks from the third keyframe into the fourth begin and end."""
    detected = SIFT.describe(shown, MOST, lambda _: None)
    before = before or detected[2]
    both = with_tracks(shown, 3, before, detected[3])
    assert np.array_equal(both.xy[: both.detected], detected[3].xy)
    matches = match(before, both)
    # SIFT finds a few features twice.
    matches = matches[np.unique(matches[:, 1], return_index=True)[1]]
    matches = matches[matches[:, 1] >= both.detected]
    assert len(matches) == both.tracked
    assert len(np.unique(before.xy[matches[:, 0]], axis=0)) == len(matches)
    return before.xy[matches[:, 0]], both.xy[matches[:, 1]]


def errors_px(truth: Truth, start: np.ndarray, end: np.ndarray) -> np.ndarray:
    flow = cv2.remap(truth.flow(2), start[None] - 0.5, None, cv2.INTER_LINEAR)[0]
    return np.linalg.norm(end - start - flow, axis=1)


def followed(shown: Keyframes, *batches: range) -> list[Features]:
    features = [Features.none()] * len(shown.index)
    for rows in batches or [range(len(features))]:
        match_new(SIFT, shown, features, np.array(rows), most=MOST, overlap=1, adaptive=True)
    return features


@pytest.mark.parametrize("move", ["pan-left", "dolly-in", "truck-left", "roll-cw"])
def test_tracks_end_where_their_points_are(move: str) -> None:
    shown, truth = filmed(move)
    errors = errors_px(truth, *tracks(shown))
    assert len(errors) > 40
    assert np.median(errors) < 0.15
    assert np.mean(errors < 1) > 0.9


def test_what_becomes_hidden_or_masked_is_not_tracked() -> None:
    shown, _ = filmed("pan-left")
    images, masks = shown.images.copy(), np.zeros(shown.images.shape[:3], np.bool_)
    images[3, 180:], masks[3, 180:] = images[3, :180, ::-1], True
    assert np.count_nonzero(tracks(shown)[1][:, 1] > 185) > 20
    for other, wrong in ((replace(shown, images=images), 2), (replace(shown, masks=masks), 0)):
        y = tracks(other)[1][:, 1]
        assert len(y) > 20
        assert np.count_nonzero(y > 185) <= wrong


def test_features_on_an_overlay_are_not_tracked() -> None:
    shown, _ = filmed("pan-left")
    before = SIFT.describe(shown, MOST, lambda _: None)[2]
    left = before.xy[:, :1] < 320
    start, _ = tracks(shown, replace(before, descriptors=before.descriptors * left))
    assert len(start) > 30
    assert start[:, 0].max() < 320


def test_nothing_is_tracked_into_a_black_or_a_mirrored_image() -> None:
    shown, _ = filmed("pan-left")
    for image in (np.zeros_like(shown.images[3]), shown.images[3, ::-1]):
        images = shown.images.copy()
        images[3] = image
        assert not len(tracks(replace(shown, images=images))[0])


def test_only_a_turn_gets_tracks_and_no_further_detections() -> None:
    shown, _ = filmed("pan-left")
    features = followed(shown)
    assert min(some.tracked for some in features[2:5]) > 100
    assert max(some.detected for some in features) <= MOST
    one_by_one = followed(shown, *(range(row, row + 1) for row in range(len(features))))
    assert all(np.array_equal(a.xy, b.xy) for a, b in zip(features, one_by_one, strict=True))
    restored, _ = unpack_matches(pack_matches(features, []))
    assert [some.tracked for some in restored] == [some.tracked for some in features]
    noise = np.random.default_rng(0).normal(0, 3, (2, *shown.images.shape[1:]))
    resting = keyframes(np.clip(shown.images[0] + noise, 0, 255).astype(np.uint8))
    for other in (filmed("truck-left")[0], resting):
        assert not any(some.tracked for some in followed(other))
