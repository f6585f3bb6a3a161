"""The films of `tests/support/scenes/live.py` as video files, with what is true about them.

    python -m benchmarks.live_films [NAME ...] [--folder FOLDER]

Rendering takes 0.1 CPU s a frame, so that films are kept and made once.
"""

from __future__ import annotations

import argparse
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import av
import numpy as np

from pipeline.contract import Array
from tests.support.scenes import encode
from tests.support.scenes.live import COVERED_S, FILMS, creeping
from tests.support.scenes.rolling import rolling
from tests.support.scenes.staged import Staged
from tests.support.stereo_scenes import BASELINE_M, right_of

__all__ = ["FOLDER", "VARIED", "Filmed", "filmed", "scene_of", "surface", "to_and_fro"]

FOLDER = Path(tempfile.gettempdir()) / "reel3d-live"
DRIFTING, NARROW = "drifting", 616
"""Name and width of the four rooms made 4 % narrower. The camera model does not fit, so that poses
drift as with a real lens, and the loop has something to correct."""
ROLLING = "rolling-"
"""Beginning of the names of the films with a rolling shutter."""
PHONE = "phone-"
"""The same for those that have an optical stabilizer as well."""
REPEATED = ROLLING + "repeated"
"""Name of the one in which every fourth frame is shown twice, as from 24 to 30 fps."""
STEREO = "stereo-"
"""Beginning of the names of those that hold a right view too, side by side."""
VARIED = {
    DRIFTING: "corridor",
    REPEATED: "loop",
    **{ROLLING + name: name for name in ("arc", "loop", "corridor", "shaken", "pan", "person")},
    **{PHONE + name: name for name in ("arc", "loop", "corridor", "shaken", "pan", "person")},
    **{STEREO + name: name for name in ("arc", "loop", "corridor", "person")},
}
"""The film that each of these is made from."""
EVERY = 6
"""Frames between two looks at the true surface."""
COLUMNS = 320
CELL_M = 0.02
PARALLAX_DEG = 2.0
"""Angle between two rays to a point from which its depth can be known."""


@dataclass(frozen=True, kw_only=True)
class Filmed:
    """A film on disk."""

    name: str
    path: Path
    pts_s: Array
    """float64 [T]."""
    T_world_camera: Array
    """float64 [T, 4, 4], meters."""
    surface: Array
    """Points of what rests and was seen, float64 [N, 3]."""
    first_s: Array
    """When each point was first seen, float64 [N]."""
    twice_s: Array
    """When each was first seen with enough parallax, float64 [N]; infinite if never."""
    still_s: float = 0.0
    """How long the camera rests before the film begins."""

    @property
    def words(self) -> list[str]:
        """Options of the command that the film needs."""
        pairs = ["decode.stereo=side_by_side", "depth.model=stereo"]
        return [*pairs, f"depth.baseline_m={BASELINE_M}"] if self.name.startswith(STEREO) else []

    @property
    def lost_s(self) -> tuple[float, float] | None:
        """When nothing of the place is seen."""
        start_s, end_s = COVERED_S
        return (start_s + self.still_s, end_s + self.still_s) if self.name == "covered" else None

    def as_received(self, index: Array, pts_s: Array) -> Filmed:
        """Return the film with the times that a run gave some of its frames, by their numbers.

        The clock of a camera is corrected, so they can differ by a part of a frame. Pictures that
        were skipped before decoding have no number, so the later ones are found by their time.
        """
        skipped = np.rint(30 * pts_s).astype(np.int64) - index
        index = index + np.where(skipped > 1, skipped, 0)
        times = self.pts_s.copy()
        known = index < len(times)
        times[index[known]] = pts_s[known]
        return replace(self, pts_s=times)

    def after_rest(self, frames: int) -> Filmed:
        """Return the film that shows its first frame so many times more."""
        rest_s = frames / 30
        first = np.repeat(self.T_world_camera[:1], frames, axis=0)
        return replace(
            self,
            pts_s=np.concatenate([np.arange(frames) / 30, self.pts_s + rest_s]),
            T_world_camera=np.concatenate([first, self.T_world_camera]),
            first_s=self.first_s + rest_s,
            twice_s=self.twice_s + rest_s,
            still_s=self.still_s + rest_s,
        )


def scene_of(name: str) -> Staged:
    """Return what a film is rendered from; `ahead.27` is `creeping` ahead with the seed 27."""
    way, _, seed = name.partition(".")
    return creeping(way, int(seed)) if seed else FILMS[VARIED.get(name, name)](640)


def filmed(name: str, folder: Path = FOLDER) -> Filmed:
    """Return a film, after making it if it is not in the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    video, truth = folder / f"{name}.mp4", folder / f"{name}.npz"
    if name in VARIED:
        return _varied(filmed(VARIED[name], folder), name, video)
    if not truth.exists():
        film = scene_of(name)
        unfinished = folder / f"unfinished-{name}.mp4"
        encode(unfinished, film.images, bframes=0)
        unfinished.replace(video)
        seen, first_s, twice_s = surface(film)
        unfinished = folder / f"unfinished-{name}.npz"
        np.savez_compressed(
            unfinished,
            pts_s=film.pts_ns / 1e9,
            T_world_camera=film.T_world_camera,
            surface=seen,
            first_s=first_s,
            twice_s=twice_s,
        )
        unfinished.replace(truth)
    with np.load(truth) as arrays:
        return Filmed(name=name, path=video, **arrays)


def to_and_fro(name: str, folder: Path, width: int = 640, codec: str = "libx264") -> Path:
    """Return a film followed by its reverse, which can be repeated without a cut."""
    path = folder / f"{name}-to-and-fro-{width}-{codec}.mp4"
    if not path.exists():
        images = _resized(filmed(name, folder), width, width * 9 // 16)
        quiet = {"x265-params": "log-level=none"} if codec == "libx265" else {}
        unfinished = path.with_name(f"unfinished-{path.name}")
        encode(unfinished, [*images, *images[::-1]], bframes=0, codec=codec, options=quiet)
        unfinished.replace(path)
    return path


def _varied(film: Filmed, name: str, video: Path) -> Filmed:
    """Return one of the `VARIED` films, after writing it if it is not there."""
    slower = 1.25 if name == REPEATED else 1.0
    shown = (np.arange(int(slower * len(film.pts_s))) / slower).astype(np.int64)
    if not video.exists():
        unfinished = video.with_name(f"unfinished-{video.name}")
        if name == DRIFTING:
            images = _resized(film, NARROW, 360)
        elif name.startswith(STEREO):
            images = _pairs(film)
        else:
            images = _rolling(film, name.startswith(PHONE))
        encode(unfinished, [images[i] for i in shown], bframes=0)
        unfinished.replace(video)
    return replace(
        film,
        name=name,
        path=video,
        pts_s=np.arange(len(shown)) / 30,
        T_world_camera=film.T_world_camera[shown],
        first_s=slower * film.first_s,
        twice_s=slower * film.twice_s,
    )


def _resized(film: Filmed, width: int, height: int) -> list[Array]:
    with av.open(str(film.path)) as source:
        frames = source.decode(video=0)
        return [one.to_ndarray(format="rgb24", width=width, height=height) for one in frames]


def _pairs(film: Filmed) -> list[Array]:
    left = FILMS[film.name](640)
    right = replace(left, path=replace(left.path, T_world_camera=right_of(left.T_world_camera)))
    return [np.hstack(pair) for pair in zip(left.images, right.images, strict=True)]


def _rolling(film: Filmed, stabilized: bool) -> list[Array]:
    scene = FILMS[film.name](640)
    bent = [rolling(scene, i, image, stabilized=stabilized) for i, image in enumerate(scene.images)]
    # A served camera rests on the first image. A second one shows that in the file as well.
    return [scene.images[0]] * 2 + bent[2:]


def surface(film: Staged, columns: int = COLUMNS) -> tuple[Array, Array, Array]:
    """Return the surface seen in a film, and when.

    Returns:
        Points float64 [N, 3], one a cell of `CELL_M`; when each was first seen, and when it was
        first seen at an angle of `PARALLAX_DEG` to the first ray, float64 [N] s.
    """
    cells, points, looks = [], [], []
    frames = range(0, len(film), EVERY)
    for look, i in enumerate(frames):
        depth, camera = film.depth(i, columns), film.camera(i, columns)
        v, u = np.nonzero(np.isfinite(depth))
        rays = np.linalg.inv(camera.K) @ np.stack([u + 0.5, v + 0.5, np.ones(len(u))])
        T = camera.T_world_camera
        xyz = (rays * depth[v, u]).T @ T[:3, :3].T + T[:3, 3]
        cell = np.floor(xyz / CELL_M).astype(np.int64) + (1 << 20)
        cell, chosen = np.unique(
            (cell[:, 0] << 42) | (cell[:, 1] << 21) | cell[:, 2], return_index=True
        )
        cells.append(cell)
        points.append(xyz[chosen])
        looks.append(np.full(len(cell), look))
    look = np.concatenate(looks)
    _, first, row = np.unique(np.concatenate(cells), return_index=True, return_inverse=True)
    xyz = np.concatenate(points)[first]
    centers = film.T_world_camera[frames, :3, 3]

    def rays_from(look: Array, xyz: Array) -> Array:
        ray = xyz - centers[look]
        return ray / np.linalg.norm(ray, axis=1, keepdims=True)

    across = np.einsum("ni,ni->n", rays_from(look, xyz[row]), rays_from(look[first], xyz)[row])
    apart = across < np.cos(np.radians(PARALLAX_DEG))
    at_s = film.pts_ns[frames] / 1e9
    twice_s = np.full(len(xyz), np.inf)
    np.minimum.at(twice_s, row[apart], at_s[look[apart]])
    return xyz, at_s[look[first]], twice_s


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("names", nargs="*", default=list(FILMS))
    parser.add_argument("--folder", type=Path, default=FOLDER)
    options = parser.parse_args()
    for name in options.names:
        film = filmed(name, options.folder)
        print(f"{film.path}: {len(film.pts_s)} frames, {len(film.surface)} points", flush=True)


if __name__ == "__main__":
    main()
