"""A film of anything built of solids, with one body that moves in it."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tests.support.scenes.atlas import Atlas
from tests.support.scenes.cache import cached_array
from tests.support.scenes.geometry import BOX, Solids
from tests.support.scenes.misleading import Scene, texel_m
from tests.support.scenes.painted import painted
from tests.support.scenes.paths import Path
from tests.support.scenes.raycast import Camera, trace
from tests.support.scenes.shading import shade
from tests.support.scenes.truth import Truth


@dataclass(frozen=True, kw_only=True)
class Staged:
    """A film by one camera; frames are counted from 0.

    Attributes:
        path: Of the camera.
        scene: What rests.
        body: What moves, with the texels of the scene.
        T_world_body: ``float64 [T, 4, 4]``, its poses.
        width: Columns of the pictures.
        height: Rows.
    """

    path: Path
    scene: Scene
    body: Scene | None = None
    T_world_body: np.ndarray | None = None
    width: int = 640
    height: int = 360

    def __len__(self) -> int:
        return len(self.path.pts_ns)

    @property
    def pts_ns(self) -> np.ndarray:
        """Presentation times ``int64 [T]`` in nanoseconds."""
        return self.path.pts_ns

    @property
    def T_world_camera(self) -> np.ndarray:
        """Poses ``float64 [T, 4, 4]``, OpenCV axes, meters."""
        return self.path.T_world_camera

    @property
    def K(self) -> np.ndarray:
        """Intrinsics ``float64 [T, 3, 3]`` in pixels, pixel centers at 0.5."""
        return np.stack([self.camera(i).K for i in range(len(self))])

    def camera(self, i: int, columns: int | None = None) -> Camera:
        """Return the camera of frame i, or one that sees the same in fewer columns."""
        columns = columns or self.width
        return Camera(
            T_world_camera=self.T_world_camera[i],
            width=columns,
            height=self.height * columns // self.width,
            focal_px=float(self.path.focal_px[i]) * columns / self.width,
        )

    def at(self, i: int) -> Scene:
        """Return everything that is there at frame i."""
        if self.body is None or self.T_world_body is None:
            return self.scene
        return self.scene.with_body(self.body, self.T_world_body[i])

    def depth(self, i: int, columns: int | None = None) -> np.ndarray:
        """Return the z-depth ``float64 [H, W]`` of what rests in frame i, NaN elsewhere."""
        seen, depth = trace(self.at(i).solids, self.camera(i, columns))
        return np.where(seen < len(self.scene.solids.kind), depth, np.nan)

    def ball(self, i: int) -> np.ndarray:
        """Return ``bool [H, W]``: the pixel of frame i shows the body, as `Truth.ball`."""
        return np.isnan(self.depth(i))

    @cached_property
    def images(self) -> np.ndarray:
        """Pictures RGB ``uint8 [T, H, W, 3]``: read-only, mapped from the cache on disk."""
        parts = [self.scene, *([self.body] if self.body else [])]
        key = (
            "staged",
            self.T_world_camera,
            self.path.focal_px,
            self.T_world_body,
            self.scene.atlas.texels[::997],
            *(part.solids.T_world_solid for part in parts),
            *(part.solids.half_m for part in parts),
            *(part.atlas.levels for part in parts),
        )
        return cached_array(key, (len(self), self.height, self.width, 3), self._render)

    def _render(self) -> Iterator[np.ndarray]:
        for i in range(len(self)):
            scene = self.at(i)
            yield shade(scene.solids, scene.atlas, self.camera(i))


def staged(
    film: Truth, body: Scene | None = None, T_world_body: np.ndarray | None = None
) -> Staged:
    """Return a film of a room, whose ball rests, with something else that moves."""
    return Staged(
        path=film.path,
        scene=Scene(solids=film.solids(0), atlas=painted(film.seed, texel_m(film.width))),
        body=body,
        T_world_body=T_world_body,
        width=film.width,
        height=film.height,
    )


def clad(atlas: Atlas, face: int, half_m: tuple[float, float, float], kind: int = BOX) -> Scene:
    """Return a solid at the origin whose faces all show one face of an atlas, stretched to fit."""
    faces = np.full(6, face)
    # The axis along the columns of each pair of faces, as in `noise.AXES_UV`.
    across = np.array(half_m)[[2, 2, 0, 0, 0, 0]]
    return Scene(
        solids=Solids(
            kind=np.array([kind]), half_m=np.array([half_m]), T_world_solid=np.eye(4)[None]
        ),
        atlas=Atlas(
            texels=atlas.texels,
            levels=atlas.levels[faces],
            count=atlas.count[faces],
            per_m=atlas.levels[faces, 0, 1] / (2 * across),
        ),
    )
