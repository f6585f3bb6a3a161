"""Camera and object motion recognized from optical flow, and the shots."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Actions, Array, Frames, Motion, Overlay, Scores, Stage
from stages.action._camera import (
    FEWEST,
    LABELS,
    SHAKE_NS,
    PairMotion,
    costs_of,
    packed,
    unpacked,
)
from stages.action._decoding import Decoder, StateRun, Step
from stages.action._objects import object_evidence
from stages.action._planar import camera_motion, fit_plane
from stages.action._recognized import Recognized, RecognizedOptions
from stages.action._rows import Row, actions_of, recognized_rows
from stages.action._samples import sample_flow

__all__ = ["Config", "Model"]

MODEL = "action/motion"

OBJECT_LAG_NS = 1_000_000_000
"""Longest decoding lag of object segments; most are decided sooner."""
CAMERA_SWITCH_S = 0.16
OBJECT_SWITCH_S = 0.12
"""Cost of a label change, as seconds of a completely wrong label: two changes outweigh the half
periods of a shaking hand (0.2-0.6 s) but not a pan of half a second."""
MARGIN = 0.1
"""Excess cost at which another camera motion is ruled out, as a share of `lag_s`. Measured on
rendered films with 158 segments: 157 labels are right with a `lag_s` of 0.4 and of 2, and half of
the segments are known 0.5 and 0.65 s after their end. Objects have none: it brought false ones."""
UNSEEN_COST = 0.5
"""Maximum cost of the moving-object state: motion along epipolar lines leaves no evidence."""
UNKNOWN_REST_COST = 0.3
"""Cost of rest where the image cannot be tracked: a moving object is assumed for another 0.6 s."""
FEWEST_SAMPLES = 24
"""Minimum number of samples, for some redundancy over the eight parameters."""
AWAY_NS = 10_000_000_000
"""Gap after which a shot no longer extends to the start of the next one."""
SINGLE_FRAME_NS = 40_000_000
"""Duration of a shot with a single sampled frame and no successor."""


class Config(RecognizedOptions):
    """Options of the recognition of camera and object motion, and of a recognizer's actions."""

    shortest_s: float = Field(
        0.4, ge=0.1, le=2.0, description="camera motions shorter than this join their neighbor"
    )
    lag_s: float = Field(
        2.0,
        ge=0.1,
        le=5.0,
        description="longest time that later pictures may still change a camera motion, s; most "
        "are certain sooner. Less gives a live camera's events sooner, with labels that are wrong "
        "a little more often; below 0.4, much more often",
    )
    focal_widths: float = Field(
        0.85,
        ge=0.2,
        le=10.0,
        description="focal length in image widths where the source does not say it",
    )


@dataclass(kw_only=True)
class ShotState:
    """State of the shot in progress; its size does not grow with the shot."""

    number: int
    start_ns: int
    last_ns: int
    camera: Decoder
    objects: Decoder
    waiting: list[PairMotion] = field(default_factory=list[PairMotion])
    """Pairs around the next one to be labeled, in order."""
    judged: int = 0
    """Number of labeled pairs in `waiting`, kept as context for later ones."""

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return {
            "number": self.number,
            "start_ns": self.start_ns,
            "last_ns": self.last_ns,
            "camera": self.camera.snapshot(),
            "objects": self.objects.snapshot(),
            "waiting": packed(self.waiting),
            "judged": self.judged,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot of the same shot."""
        self.last_ns, self.judged = state["last_ns"], state["judged"]
        self.camera.restore(state["camera"])
        self.objects.restore(state["objects"])
        self.waiting = unpacked(state["waiting"])


class Model(Stage[Config]):
    """Labels camera motion, independent object motion and shots.

    Camera segments (kind `camera`) tile each shot and are emitted once their end is certain;
    object segments (kind `object`) overlap them; a shot (kind `shot`) is emitted when the next one
    begins, a recognizer's actions (kind `action`) once `Recognized` has decided them. All end when
    the connection to a camera does. A shot with a single sampled frame has no camera segment. Where
    too little of the image could be tracked, the label is that of the neighbors or `handheld`, with
    a score near 0.
    """

    scope = "stream"
    version = 8

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._shot: ShotState | None = None
        self._recognized = Recognized(config)
        self._pairs = self._followed = 0

    def process(
        self,
        frames: Frames,
        motion: Motion,
        scores: Scores | None = None,
        overlay: Overlay | None = None,
    ) -> Actions | None:
        """Process the next clip and return the segments that become final."""
        fixed = None if overlay is None else overlay.mask
        rows: list[Row] = []
        if scores is not None:
            rows += recognized_rows(self._recognized.push(scores))
        shot = self._shot
        if shot is not None and frames.shot != shot.number:
            next_ns, last_ns = int(frames.pts_ns[0]), shot.last_ns
            # The camera was off or its clock jumped: the time between is unknown.
            away = next_ns - last_ns > AWAY_NS
            rows += self._end(shot, last_ns + SINGLE_FRAME_NS if away else next_ns)
            shot = None
        first = int(frames.pts_ns[0])
        if shot is None:
            shot = self._shot = self._begin(frames.shot, first)
        elif first > shot.last_ns:
            # Frames between the clips are missing: the motion between them is unknown.
            rows += self._take(shot, _unknown(shot.last_ns, first))
        for t in range(len(frames.pts_ns) - 1):
            if frames.pts_ns[t + 1] > shot.last_ns:
                rows += self._take(shot, self._measure_pair(frames, motion, t, fixed))
        shot.last_ns = max(shot.last_ns, int(frames.pts_ns[-1]))
        if frames.ends_shot:
            rows += self._flush()
        return actions_of(rows)

    def finish(self) -> Actions | None:
        """Return the last shot and all remaining segments."""
        if self._pairs:
            self.measure("trusted_pairs_share", self._followed / self._pairs)
            if self._followed < self._pairs / 2:
                self.warn(
                    f"the image could be followed between only {self._followed} of "
                    f"{self._pairs} pairs of sampled frames: camera labels are uncertain; "
                    "sample more frames a second"
                )
        return actions_of(self._flush())

    def snapshot(self) -> Any:
        """Return the state of the shot in progress and the counters."""
        return {
            "shot": self._shot and self._shot.snapshot(),
            "pairs": self._pairs,
            "followed": self._followed,
            "recognized": self._recognized.snapshot(),
        }

    def restore(self, state: Any) -> None:
        """Resume from a snapshot."""
        self._pairs, self._followed = state["pairs"], state["followed"]
        self._recognized.restore(state["recognized"])
        self._shot = None
        if state["shot"] is not None:
            self._shot = self._begin(state["shot"]["number"], state["shot"]["start_ns"])
            self._shot.restore(state["shot"])

    def _flush(self) -> list[Row]:
        """End the shot at its last frame, and return it with all remaining segments."""
        rows = recognized_rows(self._recognized.flush())
        shot, self._shot = self._shot, None
        if shot is not None:
            rows += self._end(shot, max(shot.last_ns, shot.start_ns + SINGLE_FRAME_NS))
        return rows

    def _begin(self, number: int, start_ns: int) -> ShotState:
        shortest, lag = (round(s * 1e9) for s in (self.config.shortest_s, self.config.lag_s))
        return ShotState(
            number=number,
            start_ns=start_ns,
            last_ns=start_ns,
            camera=Decoder(
                switch_s=CAMERA_SWITCH_S,
                lag_ns=lag,
                shortest_ns=shortest,
                longest_ns=self.config.longest_ns,
                margin_s=MARGIN * self.config.lag_s,
            ),
            objects=Decoder(
                switch_s=OBJECT_SWITCH_S,
                lag_ns=OBJECT_LAG_NS,
                shortest_ns=shortest,
                longest_ns=self.config.longest_ns,
            ),
        )

    def _measure_pair(
        self, frames: Frames, motion: Motion, t: int, fixed: Array | None
    ) -> PairMotion:
        start, end = int(frames.pts_ns[t]), int(frames.pts_ns[t + 1])
        if frames.invalid is not None:
            # The padding around a picture of another shape stays in place as well.
            fixed = frames.invalid[t] if fixed is None else fixed | frames.invalid[t]
        samples = sample_flow(motion.flow[t], motion.confidence[t], frames.images[t], fixed)
        self._pairs += 1
        if len(samples.flow) < FEWEST_SAMPLES or samples.weight.sum() <= 0:
            return _unknown(start, end)
        focal = self.config.focal_widths
        if frames.intrinsics is not None and np.isfinite(frames.intrinsics[t]).all():
            focal = float(frames.intrinsics[t, 0, 0]) / frames.images.shape[2]
        fit = fit_plane(samples)
        camera = camera_motion(samples, fit, focal)
        self._followed += fit.support >= FEWEST
        return PairMotion(
            start_ns=start,
            end_ns=end,
            motion=camera,
            trust=fit.support,
            moving=object_evidence(samples, fit),
        )

    def _take(self, shot: ShotState, pair: PairMotion) -> list[Row]:
        moving = Step(
            start_ns=pair.start_ns,
            end_ns=pair.end_ns,
            costs=_object_costs(pair),
            trust=pair.trust,
        )
        rows = _object_rows(shot.objects.push(moving))
        shot.waiting.append(pair)
        steps: list[Step] = []
        # The costs of a pair are final once no later one can lie within the window around it.
        while (
            shot.judged < len(shot.waiting)
            and pair.end_ns - shot.waiting[shot.judged].middle_ns >= SHAKE_NS
        ):
            steps.append(_judge(shot))
        ahead = [_step(shot.waiting, at) for at in range(shot.judged, len(shot.waiting))]
        return rows + [_camera_row(run) for run in shot.camera.push(*steps, ahead=ahead)]

    def _end(self, shot: ShotState, end_ns: int) -> list[Row]:
        """Finalize a shot that ends at `end_ns`, where the next one begins."""
        steps = [_judge(shot) for _ in range(shot.judged, len(shot.waiting))]
        rows = [_camera_row(run) for run in shot.camera.push(*steps)]
        runs = shot.camera.flush()
        if runs:
            runs[-1].end_ns = end_ns
        rows += [_camera_row(run) for run in runs]
        rows += _object_rows(shot.objects.flush())
        rows.append(("shot", "shot", shot.start_ns, end_ns, 1.0, MODEL))
        return rows


def _unknown(start_ns: int, end_ns: int) -> PairMotion:
    return PairMotion(start_ns=start_ns, end_ns=end_ns, motion=None, trust=0.0, moving=0.0)


def _judge(shot: ShotState) -> Step:
    """Return the step of the next pair, and drop the pairs that no later one depends on."""
    step, middle_ns = _step(shot.waiting, shot.judged), shot.waiting[shot.judged].middle_ns
    shot.judged += 1
    while shot.judged and middle_ns - shot.waiting[0].middle_ns > SHAKE_NS:
        shot.waiting.pop(0)
        shot.judged -= 1
    return step


def _step(pairs: Sequence[PairMotion], at: int) -> Step:
    """Return the step of a pair, whose costs depend on the pairs around it."""
    pair = pairs[at]
    return Step(
        start_ns=pair.start_ns, end_ns=pair.end_ns, costs=costs_of(pairs, at), trust=pair.trust
    )


def _object_costs(pair: PairMotion) -> npt.NDArray[np.float64]:
    """Return the costs of rest and motion; object motion is not always visible."""
    if pair.trust < FEWEST:
        return np.array([UNKNOWN_REST_COST, UNSEEN_COST])
    return np.array([pair.moving, min(1 - pair.moving, UNSEEN_COST)])


def _camera_row(run: StateRun) -> Row:
    return LABELS[run.state], "camera", run.start_ns, run.end_ns, run.score, MODEL


def _object_rows(runs: list[StateRun]) -> list[Row]:
    return [
        ("object-moving", "object", r.start_ns, r.end_ns, r.score, MODEL) for r in runs if r.state
    ]
