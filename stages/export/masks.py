"""`masks/*.png`: what was left out of each posed keyframe, as COLMAP and nerfstudio read it.

COLMAP (`ImageReader.mask_path`) expects `masks/<image name>.png`, with 0 where no features are to
be extracted; nerfstudio and others read the same format.
"""

from __future__ import annotations

from typing import ClassVar, Literal

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Options, Stage, Views
from pipeline.errors import PartNotMade
from stages.export._images import ImageFormat, image_name
from stages.export._publish import publish_folder

__all__ = ["Config", "Model"]


class Config(Options):
    """Format of the images that the masks belong to."""

    images: ImageFormat = Field("jpg", description="format of images/, whose names the masks bear")


class Model(Stage[Config]):
    """Writes 255 where the pixel is valid, 0 where it is masked."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views) -> None:
        """Write one PNG per view, once the place is complete.

        Raises:
            PartNotMade: The run has no masks.
        """
        if views.growing:
            return
        if views.masks is None:
            raise PartNotMade("nothing was masked; set segment.model, such as to moving")
        with publish_folder(self, "masks", "masks") as folder:
            for k, mask in enumerate(views.masks):
                name = f"{image_name(int(views.index[k]), self.config.images)}.png"
                seen = np.where(mask, 0, 255).astype(np.uint8)
                # cv2.imwrite only returns False on a full disk; writing the bytes raises.
                (folder / name).write_bytes(cv2.imencode(".png", seen)[1].tobytes())
                self.progress(k + 1, len(views.masks))
