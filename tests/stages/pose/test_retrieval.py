"""A keyframe finds the only earlier one of its place, however many there are."""

import numpy as np
import pytest

from stages.pose._matching.features import Features, root_normalized
from stages.pose._matching.pairs import pairs_with_earlier
from stages.pose._matching.retrieval import most_similar

IMAGES, KEYPOINTS = 300, 200


def features_of(histograms: np.ndarray) -> Features:
    descriptors = root_normalized(histograms.astype(np.float32))
    return Features(xy=np.zeros((len(histograms), 2), np.float32), descriptors=descriptors)


@pytest.mark.parametrize("dimensions", [64, 128])
def test_a_view_is_paired_with_the_one_that_shares_a_fifth_of_it(dimensions: int) -> None:
    rng = np.random.default_rng(0)
    histograms = rng.gamma(0.5, size=(IMAGES + 1, KEYPOINTS, dimensions))
    earlier = [Features.none(), *map(features_of, histograms[1:-1])]
    for seen in (1, 77, 138, 259):
        histograms[-1, ::5] = histograms[seen, ::5] * rng.uniform(0.4, 1.6, (40, dimensions))
        pairs = pairs_with_earlier([*earlier, features_of(histograms[-1])], [IMAGES], overlap=1)
        assert pairs == [(IMAGES - 1, IMAGES), (seen, IMAGES)]
    assert len(pairs_with_earlier([*earlier, Features.none()], [IMAGES], overlap=1)) == 1


def test_a_rare_word_counts_more_than_some_that_most_images_have() -> None:
    images = [*[np.arange(3)] * 5, np.array([3])]
    assert most_similar(np.arange(4), images, 1) == [5]
