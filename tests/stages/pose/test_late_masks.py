"""An overlay that is found after the first keyframes were matched."""

from dataclasses import replace

import numpy as np

from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.masking import at_rest
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of
from tests.support.scenes import Segment, film


def test_its_matches_and_observations_are_removed() -> None:
    shown = keyframes_of(film([Segment("truck-right", 2.25)], 1, width=320, height=180, fps=4), 1)
    count = len(shown.index)
    images = shown.images.copy()
    images[:, :24, :48] = images[0, 100:124, 100:148]
    shown = replace(shown, images=images)
    # Its mask also covers some of the scene.
    mask = np.zeros(shown.images.shape[:3], np.bool_)
    mask[:, :70, :140] = True
    models = GrowingModels(
        features=500, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )

    def covered() -> tuple[int, int]:
        matched = [models.features[pair.i].xy[pair.inliers[:, 0]] for pair in models.pairs]
        observed = ModelArrays.of(models.here).observations()[3]
        # Refined observations are up to 2 px from their features.
        return tuple(np.sum(~at_rest(xy + 2, mask[0])) for xy in (np.vstack(matched), observed))

    models.add(until(shown, count - 2))
    assert min(covered()) > 50
    models.add(until(replace(shown, invalid=mask, masks=mask), count))
    assert covered() == (0, 0)
    assert models.here.num_reg_images() == count
