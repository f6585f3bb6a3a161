"""`images/`: the posed keyframes as files, referenced by the COLMAP and nerfstudio exports."""

from __future__ import annotations

import zlib
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Literal

import cv2
import numpy as np

from pipeline.atomic import FLUSHED_TOGETHER, flush_to_disk, replacing
from pipeline.contract import Array, Artifact, Stage, Views
from pipeline.contract.places import run_of_place
from pipeline.errors import UsageError
from stages.export._place_folders import images_in
from stages.export._publish import publish_folder

__all__ = ["ImageFormat", "ImageWriter", "find_images", "finite_views", "image_name"]

ImageFormat = Literal["jpg", "png"]

EVERY = 16
"""Stride of the pixels that tell whether an image has changed: a lens whose distortion is estimated
again moves all of them."""
UNKNOWN = -1
"""Checksum that no image has."""


def image_name(index: int, suffix: ImageFormat) -> str:
    """Return the file name of the frame with this source index."""
    return f"{index:06d}.{suffix}"


def finite_views(views: Views) -> list[int]:
    """Return the indices of the views whose pose and intrinsics are finite."""
    numbers = np.concatenate(
        [a.reshape(len(a), -1) for a in (views.T_world_camera, views.intrinsics)], axis=1
    )
    return np.flatnonzero(np.isfinite(numbers).all(axis=1)).tolist()


def _check_format(stage: Stage[Any], suffix: ImageFormat) -> None:
    """Refuse to replace the images of a finished run by others that its cameras do not name."""
    folder = stage.context.folder
    if folder is None or not (run_of_place(folder) / "manifest.json").is_file():
        return
    has = "png" if suffix == "jpg" else "jpg"
    if any((folder / "images").glob(f"[0-9]*.{has}")):
        raise UsageError(
            f"the cameras of {folder} refer to {has} files in images/, which {suffix} files would "
            f"replace; set image_format={has}, or change it for all formats with `run --resume`"
        )


class ImageWriter:
    """Writes the image of every view.

    In a place that grows, files are added and replaced one by one, and an image that is not needed
    any more stays until the next state of the place: cameras read a moment ago refer to it.
    """

    def __init__(self, stage: Stage[Any], suffix: ImageFormat, quality: int) -> None:
        """Prepare to write; `quality` is that of JPEG, 1..100."""
        self._stage = stage
        self._suffix: ImageFormat = suffix
        self._parameters = [cv2.IMWRITE_JPEG_QUALITY, quality] if suffix == "jpg" else []
        self._written: dict[str, int] = {}
        """Checksums of some pixels, by file name."""
        self._needed: set[str] = set()

    def write(self, views: Views) -> None:
        """Write the images; call `finish` after the last ones."""
        _check_format(self._stage, self._suffix)
        names = [image_name(int(index), self._suffix) for index in views.index]
        if views.growing or self._written:
            self._renew(names, views)
            return
        with publish_folder(self._stage, "images", "images") as folder:
            for k, name in enumerate(names):
                (folder / name).write_bytes(self._encode(views.images[k]))
                self._stage.progress(k + 1, len(names))

    def _renew(self, names: list[str], views: Views) -> None:
        assert self._stage.context.folder is not None, "exporters are opened with a run folder"
        folder = self._stage.context.folder / "images"
        if not self._written:
            # After a restart, the files that are there must still be removed in their turn.
            found = (path.name for path in folder.glob(f"[0-9]*.{self._suffix}"))
            self._written = dict.fromkeys(found, UNKNOWN)
            self._needed = {path.name for path in images_in(self._stage.context.folder)}
        checksums = [zlib.crc32(image[::EVERY, ::EVERY].tobytes()) for image in views.images]
        changed = [k for k, name in enumerate(names) if self._written.get(name) != checksums[k]]
        for start in range(0, len(changed), FLUSHED_TOGETHER):
            some = changed[start : start + FLUSHED_TOGETHER]
            with ExitStack() as stack:
                paths: list[Path] = []
                for k in some:
                    paths.append(stack.enter_context(replacing(folder / names[k], flush=False)))
                    paths[-1].write_bytes(self._encode(views.images[k]))
                flush_to_disk(*paths)
            self._written |= {names[k]: checksums[k] for k in some}
        self._remove_except(self._needed | set(names))
        self._needed = set(names)
        self._stage.context.report(Artifact(path="images", kind="images"))

    def finish(self) -> None:
        """Remove the images that no file refers to any more."""
        self._remove_except(self._needed)

    @property
    def grows(self) -> bool:
        """Whether it has written the images of a place that grows."""
        return bool(self._written)

    def _remove_except(self, needed: set[str]) -> None:
        folder = self._stage.context.folder
        for name in self._written.keys() - needed:
            assert folder is not None
            (folder / "images" / name).unlink(missing_ok=True)
            del self._written[name]

    def _encode(self, image: Array) -> bytes:
        # cv2.imwrite only returns False on a full disk; writing the bytes raises.
        bgr = cv2.cvtColor(image, cv2.COLOR_RGB2BGR)
        return cv2.imencode(f".{self._suffix}", bgr, self._parameters)[1].tobytes()


def find_images(folder: Path, index: list[int]) -> list[str] | None:
    """Return the file names of these frames under `images/`, or None if one is missing."""
    suffixes: tuple[ImageFormat, ...] = ("jpg", "png")
    for suffix in suffixes:
        names = [image_name(i, suffix) for i in index]
        if all((folder / "images" / name).is_file() for name in names):
            return names
    return None
