"""Gaussians of a growing place, carried from one state of the place to the next."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from scipy.ndimage import median_filter
from scipy.spatial import cKDTree
from torch import Tensor

from pipeline.contract import Views
from pipeline.contract.places import keeps_beginning
from stages._gaussians.turned_harmonics import turned_harmonics
from stages._geometry.transforms import align_sim3, quaternion_wxyz
from stages.splat._frozen import within_sight
from stages.splat._train import RATES, SQUARES

__all__ = ["Grown"]

Array = npt.NDArray[Any]

LEAST_COMMON = 2
"""Number of views that two states of the same place have in common at least."""
LEAST_STEP, STEPS = 0.01, 7
"""Distance between successive cameras that shows the scale, as a share of `Grown.reach`, and the
number of such steps around a camera that give its own."""
RESCALED = 0.02
"""Share by which the scale at a camera must differ from that of the place to be followed. Measured
on a real clip: following smaller changes loses up to 0.3 dB."""


@dataclass(frozen=True, kw_only=True)
class Grown:
    """The Gaussians after one state of a growing place, and what they were trained on."""

    gaussians: Mapping[str, Tensor]
    """The parameters, see `stages.splat._contract`, and `SQUARES`."""
    index: npt.NDArray[np.int64]
    """Frame of each view of that state, [K]."""
    T_world_camera: npt.NDArray[np.float64]
    """Their poses, [K, 4, 4]."""
    reach: float
    """Typical distance from a camera to what it sees, in world units."""
    drawn: dict[int, int]
    """Number of training steps on each frame of that state, in it and earlier ones."""
    steps: int
    """Number of training steps in all states."""
    cpu_s: float
    """CPU time of all states, s."""
    began: float
    """When training began, by its clock, s."""
    has_frozen: bool = False
    """Whether some Gaussians were frozen in that state."""
    repeated: int = 0
    """Number of training steps on this state, after its first moment."""
    last_steps: int = 0
    """Number of training steps in the last moment."""
    last_psnr: tuple[float, float] | None = None
    """Last point of the training curve: s since the training began, and dB."""

    def snapshot(self) -> dict[str, Any]:
        """Return everything as plain data; the clock must be `time.perf_counter`."""
        return vars(self) | {
            "gaussians": {name: part.cpu().numpy() for name, part in self.gaussians.items()},
            "drawn": np.array(list(self.drawn.items()), np.int64),
            # The next process may be on another machine.
            "began": self.began - time.perf_counter() + time.time(),
        }

    @classmethod
    def restored(cls, state: dict[str, Any]) -> Grown:
        """Return what `snapshot` described."""
        gaussians = {name: torch.tensor(part) for name, part in state["gaussians"].items()}
        converted = {
            "gaussians": gaussians,
            "drawn": dict(state["drawn"].tolist()),
            "began": state["began"] - time.time() + time.perf_counter(),
            "last_psnr": state["last_psnr"] and tuple(state["last_psnr"]),
        }
        return cls(**state | converted)

    def is_of(self, views: Views) -> bool:
        """Return whether the views are the same state of a growing place again."""
        same = views.growing and np.array_equal(self.index, views.index)
        return same and np.array_equal(self.T_world_camera, views.T_world_camera)

    def common(self, views: Views) -> int:
        """Return how many of the views it was trained on."""
        return int(np.isin(self.index, views.index).sum())

    def left_behind(self, views: Views) -> int:
        """Return how many of its frames may return with another place than that of the views.

        They include the first part of a place whose join is undone.
        """
        kept = self.index[self.index >= views.dropped_before]
        if not len(kept) or keeps_beginning(kept.tolist(), views.index.tolist()):
            return 0
        return len(np.setdiff1d(kept, views.index))

    def drawn_of(self, views: Views) -> npt.NDArray[np.int64]:
        """Return the number of training steps on each view so far, [K]."""
        return np.array([self.drawn.get(frame, 0) for frame in views.index.tolist()], np.int64)

    def new_in(self, views: Views) -> npt.NDArray[np.int64]:
        """Return the views whose frames are not in that state."""
        return np.flatnonzero([frame not in self.drawn for frame in views.index.tolist()])

    def carried(self, views: Views) -> dict[str, Tensor] | None:
        """Return the Gaussians in another state of the place; None if it is another place.

        Each moves with a camera that looks at it, and is scaled like the path there. So they follow
        when a loop is closed, and into the final world, which has other axes and another scale.
        """
        _, old, new = np.intersect1d(self.index, views.index, return_indices=True)
        if len(old) < LEAST_COMMON:
            return None
        before, after = self.T_world_camera[old], views.T_world_camera[new]
        scale = 1.0
        if not views.growing or views.index[0] != self.index[0]:
            scale = align_sim3(before[:, :3, 3], after[:, :3, 3])[0]
        finite = np.isfinite(self.gaussians["means"].cpu().numpy()).all(axis=1)
        parts = {name: tensor.cpu().numpy()[finite] for name, tensor in self.gaussians.items()}
        looked_at = before[:, :3, 3] + self.reach * before[:, :3, 2]
        _, owner = cKDTree(looked_at).query(parts["means"])
        scales = _local_scales(before[:, :3, 3], after[:, :3, 3], LEAST_STEP * self.reach, scale)
        moved = (before != after).any(axis=(1, 2)) | (scales != 1)
        for k in np.flatnonzero(moved):
            _move(parts, np.flatnonzero(owner == k), before[k], after[k], scales[k])
        whole = keeps_beginning(self.index.tolist(), views.index.tolist(), views.dropped_before)
        if not whole or (views.growing and self.index[-1] not in views.index):
            # What only dropped views saw would take room; what only withdrawn ones saw is wrong.
            every = np.arange(len(views.index))
            seen = within_sight(parts["means"], views, every, scale * self.reach)
            parts = {name: part[seen] for name, part in parts.items()}
        return {name: torch.from_numpy(part) for name, part in parts.items()}


def _local_scales(before: Array, after: Array, least_step: float, scale: float) -> Array:
    """Return the factor [K] on lengths at each position [K, 3] of a path; `scale` is the usual one.

    Closing a loop corrects a drift of the scale, which differs along the path.
    """
    old, new = (np.linalg.norm(np.diff(path, axis=0), axis=1) for path in (before, after))
    long = np.flatnonzero(old > least_step)
    # The steps of a young place change with its focal length, and its depths do not follow them.
    if len(long) < 2 * STEPS:
        return np.full(len(before), scale)
    ratios = median_filter(new[long] / old[long], STEPS, mode="mirror")
    local = np.interp(np.arange(len(before)), long + 0.5, ratios)
    return np.where(np.abs(local - scale) > RESCALED * scale, local, scale)


def _move(parts: dict[str, Array], rows: Array, before: Array, after: Array, scale: float) -> None:
    """Move some of the Gaussians with a camera, and scale them about it."""
    R = after[:3, :3] @ before[:3, :3].T
    parts["means"][rows] = scale * (parts["means"][rows] - before[:3, 3]) @ R.T + after[:3, 3]
    # Gradients of the means are per world unit.
    parts[SQUARES][rows, list(RATES).index("means")] /= scale**2
    parts["scales"][rows] += np.float32(np.log(scale))
    w, x, y, z = quaternion_wxyz(R)
    left = np.array([[w, -x, -y, -z], [x, w, -z, y], [y, z, w, -x], [z, -y, x, w]])
    parts["quats"][rows] = parts["quats"][rows] @ left.T
    parts["shN"][rows] = turned_harmonics(parts["shN"][rows], R)
