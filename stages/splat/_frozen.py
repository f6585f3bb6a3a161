"""Parts of a large growing place that are far behind the camera: not trained, and kept on disk.

Each moment of training then works on the newest views and on a few old ones, with the Gaussians
that these can see. Its memory and the time of a step do not depend on the size of the place, and
new rooms do not take the Gaussians of old ones.
"""

from __future__ import annotations

import tempfile
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from pipeline.atomic import disk_errors
from pipeline.contract import Array, Views
from stages._geometry.transforms import invert

__all__ = ["LARGE", "Paged", "active_views", "within_sight"]

LARGE = 160
"""Number of views above which parts of a place are frozen. Holes are then no longer filled. On a
walk through four rooms, freezing from 32 to 80 views on changes the held-out PSNR by +0.1 to +0.5
dB, but that of the worst view by +0.2 to -2.3 dB."""
NEWEST, OLD = 16, 8
"""Number of newest views that are trained on, and of successive old ones."""
MARGIN = 0.1
"""Share of an image's sides by which a Gaussian may lie outside and still reach into it."""
FARTHEST = 3.0
"""Depth up to which any view can see, as a multiple of the typical one."""
BACKGROUND, BEYOND = 0.99, 2.0
"""Quantile of the depths of a view's sparse points that is its background, and the multiple of that
up to which it can see."""


class Paged(Mapping[str, Tensor]):
    """Parameters of Gaussians in a file without a name; each is read when it is asked for.

    Args:
        gaussians: float32 tensors by name.
        folder: Where the file takes its space; None for that of temporary files.

    Raises:
        OutputError: The disk is full or not writable.
    """

    def __init__(self, gaussians: Mapping[str, Tensor], folder: Path | None) -> None:
        folder = folder or Path(tempfile.gettempdir())
        self._parts: dict[str, tuple[int, torch.Size]] = {}
        with disk_errors(folder):
            folder.mkdir(parents=True, exist_ok=True)
            self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115
            weakref.finalize(self, self._file.raw.close)
            for name, tensor in gaussians.items():
                self._parts[name] = self._file.tell(), tensor.shape
                self._file.write(tensor.detach().cpu().numpy().ravel())
            self._file.flush()

    def __getitem__(self, name: str) -> Tensor:
        start, shape = self._parts[name]
        self._file.seek(start)
        return torch.from_numpy(np.fromfile(self._file, np.float32, shape.numel()).reshape(shape))

    def __iter__(self) -> Iterator[str]:
        return iter(self._parts)

    def __len__(self) -> int:
        return len(self._parts)


def active_views(trained: Array, drawn: Array, new: Array) -> Array:
    """Return the new views, the newest ones, and the stretch of old ones that was trained least.

    Args:
        trained: Views that are not held out, ascending.
        drawn: Number of training steps on each view so far, [K].
        new: Views that no earlier state had.
    """
    recent = np.union1d(new, trained[-NEWEST:])
    old = np.setdiff1d(trained, recent)
    first = np.argmin(np.convolve(drawn[old], np.ones(OLD), "valid")) if len(old) > OLD else 0
    return np.union1d(recent, old[first : first + OLD])


def within_sight(means: Array, views: Views, numbers: Array, reach: float) -> Array:
    """Return which points [N, 3] some views can see, bool [N]; `reach` is their typical depth."""
    height, width = views.images.shape[1:3]
    centered = np.array([[1 / width, 0, -0.5], [0, 1 / height, -0.5], [0, 0, 1]])
    seen = np.zeros(len(means), np.bool_)
    for number in numbers.tolist():
        K, T = views.intrinsics[number], views.T_world_camera[number]
        P = (centered @ K @ invert(T)[:3]).astype(np.float32)
        observed = views.points[views.observed_point[views.observed_view == number]]
        background = np.quantile(observed @ P[2, :3] + P[2, 3], BACKGROUND) if len(observed) else 0
        farthest = max(FARTHEST * reach, BEYOND * float(background))
        x, y, z = P[:, :3] @ means.T + P[:, 3:]
        seen |= (np.maximum(np.abs(x), np.abs(y)) < (0.5 + MARGIN) * z) & (z < farthest)
    return seen
