"""RAFT (Teed and Deng, ECCV 2020), with torchvision's networks and weights.

Accurate where patch-based methods fail: large motion, little texture, thin structures. On a CPU it
takes about a second for a pair of 640x360 frames, so use it on a GPU or for few frames.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Context, Frames, Motion, Resources, Stage
from pipeline.errors import require
from pipeline.weights import Weights, own_file
from stages._networks.batching import Batches
from stages._networks.checkpoints import check_device, device_of
from stages._networks.torchvision_weights import torchvision_weights
from stages.flow._consistency import confidence
from stages.flow._pairs import SMALLEST_PX, FlowOptions, scale_flow, working_size
from stages.flow._tiles import Tile, blended, tiles

__all__ = ["Config", "Model"]

STRIDE = 8
"""Ratio of the image size to that of the feature maps."""
SMALLEST_TILE_PX = 128
"""Minimum side of a tile: with less, the coarsest level of the correlation pyramid has fewer than
two values per side."""
OVERLAP_PX = 128
GPU_BATCH = 8
TASK = "optical flow"


class Config(FlowOptions):
    """Options of `flow/raft`."""

    size: Literal["large", "small"] = Field(
        "large", description="network: raft_large (5.3 M parameters) or raft_small (1 M)"
    )
    weights: str = Field(
        "", description="file of weights (.safetensors, .pth) in place of torchvision's own"
    )
    iterations: int = Field(12, ge=1, le=64, description="refinements of a flow")
    batch: int = Field(
        0,
        ge=0,
        le=64,
        description="pairs at a time; 0: 8 on a GPU (fewer where its memory runs out), 1 on a CPU",
    )
    tile: int = Field(
        1024,
        ge=256,
        le=4096,
        multiple_of=STRIDE,
        description="pictures with a longer side in px are cut into overlapping tiles",
    )
    device: Literal["auto", "cpu", "cuda"] = Field("auto", description="auto: a GPU where one is")
    precision: Literal["float32", "float16", "bfloat16"] = Field(
        "float32", description="of the convolutions, on a GPU"
    )


class Model(Stage[Config]):
    """Flow by a recurrent network over the correlation of all pairs of features."""

    step: ClassVar[str] = "flow"
    """Step whose options apply, for messages; depth/stereo uses this flow between two views."""
    instead: ClassVar[str] = "flow.model=dis"
    """Alternative to suggest if the weights are not available."""

    @property
    def resources(self) -> Resources:
        """Resources that one worker needs."""
        if self.device == "cuda":
            return Resources(cpus=1, gpus=0.25, memory_bytes=2_000_000_000)
        return Resources(cpus=1, memory_bytes=1_000_000_000)

    @property
    def device(self) -> str:
        """Device that the network runs on."""
        return device_of(self.config.device)

    @property
    def weights(self) -> tuple[Weights, ...]:
        """Weights of the configured network."""
        if self.config.weights:
            return (own_file(self.config.weights, task=TASK),)
        return (raft_weights(self.config.size, self.instead),)

    @classmethod
    def catalog(cls) -> tuple[Weights, ...]:
        """Return all weights that can be downloaded."""
        return (
            raft_weights("large", cls.instead),
            raft_weights("small", cls.instead),
        )

    def open(self, context: Context) -> None:
        """Load the network.

        Raises:
            UsageError: The device does not exist, or the weights do not fit.
        """
        super().open(context)
        require("torchvision")
        check_device(self.step, self.device, self.config.precision)
        cv2.setNumThreads(context.threads)
        # Several pairs at a time exceed the caches of a CPU (measured: 8 % slower).
        self._batches: Batches[list[Any]] = Batches(
            self.config.batch or (GPU_BATCH if self.device == "cuda" else 1),
            "pairs",
            f"lower {self.step}.tile (now {self.config.tile}) or {self.step}.working_side",
            self.warn,
        )
        from stages.flow._network import RaftNetwork

        config = self.config
        self._network = RaftNetwork(
            config.size,
            self.weights[0],
            device=self.device,
            precision=config.precision,
            iterations=config.iterations,
            threads=context.threads,
        )

    def process(self, frames: Frames) -> Motion:
        """Return the flow of every pair of neighboring frames.

        Frames with a side under `SMALLEST_PX` at the working size get zero flow and confidence.
        """
        count, height, width = len(frames.images) - 1, *frames.images.shape[1:3]
        flow = np.zeros((max(count, 0), height, width, 2), np.float32)
        trust = np.zeros((max(count, 0), height, width), np.float32)
        size = working_size(width, height, self.config.working_side)
        if count > 0 and min(size) >= SMALLEST_PX:
            images = np.stack([_resized(image, size) for image in frames.images])
            for t, (there, back) in enumerate(self._both_ways(images)):
                scale_flow(there, confidence(there, back), flow[t], trust[t])
        return Motion(clip=frames.clip, flow=flow, confidence=trust)

    def _both_ways(self, images: Any) -> list[tuple[Any, Any]]:
        """Return the forward and backward flow [h, w, 2] of neighbors in uint8 [T, h, w, 3]."""
        pairs = [pair for t in range(len(images) - 1) for pair in ((t, t + 1), (t + 1, t))]
        height, width = images.shape[1:3]
        parts: list[list[tuple[Tile, Any]]] = [[] for _ in pairs]
        for tile in tiles(height, width, self.config.tile, OVERLAP_PX):
            for place, flow in enumerate(self._flows(images[:, *tile], pairs)):
                parts[place].append((tile, flow))
        flows = [blended(part, height, width) for part in parts]
        return list(zip(flows[::2], flows[1::2], strict=True))

    def _flows(self, images: Any, pairs: list[tuple[int, int]]) -> list[Any]:
        height, width = images.shape[1:3]
        full = [max(SMALLEST_TILE_PX, -(-length // STRIDE) * STRIDE) for length in (height, width)]
        more = [(0, 0), (0, full[0] - height), (0, full[1] - width), (0, 0)]
        padded = np.ascontiguousarray(np.pad(images, more, mode="edge"))
        flows = self._batches.attempt(lambda size: self._network.flows(padded, pairs, size))
        return [flow[:height, :width] for flow in flows]


FILES = {
    "large": ("C_T_SKHT_V2", "raft_large_C_T_SKHT_V2-ff5fadd5.pth", 21_106_789),
    "small": ("C_T_V2", "raft_small_C_T_V2-01064c6d.pth", 4_006_609),
}
"""Default weights of torchvision 0.26 to 0.29: name, file, approximate size in bytes. The name of
the file ends with the first digits of its hash."""


def raft_weights(size: str, instead: str = Model.instead) -> Weights:
    """Return torchvision's default weights of a network."""
    version, file, nbytes = FILES[size]
    return torchvision_weights(f"raft_{size}", version, file, nbytes, task=TASK, instead=instead)


def _resized(image: Any, size: tuple[int, int]) -> Any:
    if (image.shape[1], image.shape[0]) == size:
        return image
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA)
