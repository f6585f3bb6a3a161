"""Which results of an earlier run a change of options outdates."""

from pathlib import Path

from pipeline.chain import wire
from pipeline.config import load
from pipeline.storage.plan import plan
from pipeline.storage.run_folder import RunFolder


def test_a_growing_place_needs_other_keyframes(tmp_path: Path) -> None:
    def keys(option: str) -> dict[str, str]:
        chain = wire(load(overrides=[option], uri="film.mp4").choices)
        folder = RunFolder(tmp_path)
        return {stage.name: stage.key for stage in plan(chain, folder, "source", 0)}

    whole, other, grown = map(keys, ("pose.model=colmap", "pose.overlap=3", "pose.model=odometry"))
    assert whole["keyframe/parallax"] == other["keyframe/parallax"] != grown["keyframe/parallax"]
    assert whole["flow/dis"] == grown["flow/dis"]
