"""torchvision's video classifiers: equal to their documented usage, with any weights."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torchvision import models

from pipeline.contract import Context
from pipeline.contract.stage import find, options_of
from pipeline.errors import UsageError
from stages.recognize.torchvision import FILES
from tests.support.motions import clip_of, texture


def opened(network: str, weights: Path, **options: Any) -> Any:
    config = options_of("recognize", "torchvision")(
        network=network, checkpoint=str(weights), **options
    )
    stage = find("recognize", "torchvision")(config)
    stage.fetch()
    stage.open(Context())
    return stage


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Any:
    torch.manual_seed(0)
    network = models.get_model("mc3_18", weights=None).eval()
    path = tmp_path_factory.mktemp("weights") / "mc3.pth"
    torch.save(network.state_dict(), path)
    return network, path


@pytest.mark.slow
def test_scores_equal_the_documented_usage(saved: Any) -> None:
    network, path = saved
    base = texture(90, 160, seed=3)
    images = np.stack([np.roll(base, 2 * t, axis=1) for t in range(16)])
    scores = opened("mc3_18", path).process(clip_of(images, np.arange(16) * 40_000_000))
    prepare = models.video.MC3_18_Weights.DEFAULT.transforms()
    with torch.no_grad():
        batch = prepare(torch.from_numpy(images).permute(0, 3, 1, 2)).unsqueeze(0)
        expected = network(batch).squeeze(0).softmax(0).numpy()
    np.testing.assert_allclose(scores.score[0], expected, atol=1e-5)
    assert scores.label[:2] == ("abseiling", "air drumming")


def test_the_listed_weights_are_those_of_torchvision() -> None:
    for name, (file, nbytes, _) in FILES.items():
        published: Any = models.get_model_weights(name).KINETICS400_V1
        assert published.url.endswith(f"/{file}")
        assert nbytes == pytest.approx(published.meta["_file_size"] * 2**20, rel=0.05)


def test_weights_of_another_network(saved: Any) -> None:
    with pytest.raises(UsageError, match="s3d"):
        opened("s3d", saved[1])
