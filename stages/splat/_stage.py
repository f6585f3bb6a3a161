"""Stage that trains Gaussians from posed keyframes and points, on the backend of a subclass.

Torch is imported when a stage is opened, so that listing models stays fast.
"""

from __future__ import annotations

import math
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from pipeline.contract import Context, Points, Resources, Splats, Stage, Views
from pipeline.errors import PartNotMade
from stages.splat._options import TrainingOptions

if TYPE_CHECKING:
    from stages.splat._contract import RenderBackend
    from stages.splat._grown import Grown

__all__ = ["SplatStage"]

LEAST_URGENT = 19
"""Niceness while a stream runs: everything else on the machine goes first."""
SNAPSHOT_EVERY_S = 20.0
"""Time between two snapshots while training goes on; each is as large as `splats.ply`."""

O = TypeVar("O", bound=TrainingOptions)  # noqa: E741


class SplatStage(Stage[O]):
    """Trains Gaussians on the backend of a subclass."""

    isolated: ClassVar[bool] = True
    version: ClassVar[int] = 2

    @property
    def resources(self) -> Resources:
        """Resources of one worker."""
        return Resources(cpus=2, memory_bytes=2_000_000_000)

    def backend(self, context: Context) -> RenderBackend:
        """Return the backend that renders."""
        raise NotImplementedError

    def open(self, context: Context) -> None:
        """Start the backend; for a place that grows, in the thread that first trains.

        Loading torch takes 3 CPU s, which would delay the first states of the surface.
        """
        super().open(context)
        self._backend = None if context.grows else self._new_backend()
        self._grown: Grown | None = None
        self._left: Grown | None = None
        """The Gaussians of the largest place that the camera has left, in case it returns."""
        self._snapshot_at = -math.inf
        """When the next snapshot is due (`time.monotonic`, s)."""
        # On Linux, niceness is that of a thread: what follows the stream has the usual one.
        self._meanwhile = ThreadPoolExecutor(1, "splat", _give_way)

    def close(self) -> None:
        """Release threads and memory."""
        if backend := getattr(self, "_backend", None):
            backend.close()
        if hasattr(self, "_meanwhile"):
            self._meanwhile.shutdown()

    def process(self, views: Views, points: Points | None = None) -> Splats | None:
        """Return Gaussians trained to reproduce the views.

        While the place grows, they are trained a little further each time, with the CPU time that
        other processes leave, and None is returned without a surface. The same state may be given
        again while they are `improving`.

        Raises:
            PartNotMade: There are too few views, no points, or too little memory.
        """
        if views.growing:
            if points is None or len(views.images) < 2:
                return None
            return self._meanwhile.submit(self._train_on, views, points).result()
        if len(views.images) < 2:
            raise PartNotMade(
                f"splats need at least 2 posed views, got {len(views.images)}: a single image does "
                "not determine shape; give a longer video or more keyframes"
            )
        from stages.splat._session import Session

        if self._backend is not None and (self.context.grows or self._grown is not None):
            # Its threads have inherited the low priority, which cannot be raised again.
            self._backend.close()
            self._backend = None
        self._backend = self._backend or self._new_backend()
        self._change_place(views)
        grown, self._grown, self._left = self._grown, None, None
        return Session(self, self._backend, views, points, grown).run()

    def snapshot(self) -> dict[str, Any] | None:
        """Return the Gaussians of a growing place; None if the last snapshot is recent enough."""
        if self._grown is None or time.monotonic() < self._snapshot_at:
            return None
        self._snapshot_at = time.monotonic() + SNAPSHOT_EVERY_S
        return self._grown.snapshot() | {"left": self._left and self._left.snapshot()}

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        from stages.splat._grown import Grown

        state = dict(state)
        left = state.pop("left", None)
        self._grown, self._left = Grown.restored(state), left and Grown.restored(left)

    def _new_backend(self) -> RenderBackend:
        import torch

        # The kernels use their own threads, and OpenMP's would spin in addition.
        torch.set_num_threads(1)
        return self.backend(self.context)

    def _change_place(self, views: Views) -> None:
        """Continue the Gaussians that share most views with these; keep those of another place."""
        known = [one for one in (self._grown, self._left) if one is not None]
        others = [one for one in known if one.left_behind(views)]
        self._left = max(others, key=lambda one: one.left_behind(views), default=None)
        self._grown = max(known, key=lambda one: one.common(views), default=None)

    def _train_on(self, views: Views, points: Points) -> Splats:
        """Train the Gaussians so far for a moment."""
        from stages.splat._session import Session

        self._backend = self._backend or self._new_backend()
        self._change_place(views)
        session = Session(self, self._backend, views, points, self._grown)
        splats = session.run()
        self._grown = session.grown()
        if not splats.improving:
            # The next call may be hours away.
            self._snapshot_at = -math.inf
        return splats


def _give_way() -> None:
    """Let this thread, and those that it starts, run only while a core has nothing else to do.

    Niceness alone lets a thread finish its time slice when another one wakes up, which the stages
    of a camera do hundreds of times a second.
    """
    os.nice(LEAST_URGENT)
    # Only Linux has this policy.
    with suppress(AttributeError, OSError):
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
