"""Options shared by all models that estimate poses from matches."""

from __future__ import annotations

from pydantic import Field

from pipeline.contract import Options
from stages.pose._mapping.cameras import LensPrior

__all__ = ["MappingOptions"]


class MappingOptions(Options):
    """Matching and mapping options."""

    overlap: int = Field(4, ge=1, le=50, description="neighbors each keyframe is matched to")
    attempts: int = Field(3, ge=1, le=3, description="strategies tried before giving up")
    init_angle_deg: float = Field(
        6.0, gt=0, le=45, description="minimum triangulation angle of the initial pair, in degrees"
    )
    refine_intrinsics: bool = Field(
        True,
        description="refine intrinsics that came with the source where the images contradict "
        "them; false: keep them",
    )
    fov_deg: float | None = Field(
        None,
        ge=10,
        le=130,
        description="field of view across the longer side of the picture, in degrees, for a camera "
        "that moves without turning; refined if it turns; unused if the source has intrinsics",
    )
    fisheye: bool | None = Field(
        None,
        description="whether the lens bends straight lines like that of an action or surveillance "
        "camera; if not set, tried where the images contradict an ordinary lens; unused if the "
        "source has intrinsics",
    )
    rolling_shutter: bool = Field(
        True, description="correct a rolling shutter if the images show one"
    )
    stabilizer: bool = Field(
        True, description="correct the shifts of an image stabilizer if the images show one"
    )

    @property
    def lens(self) -> LensPrior:
        """What these options say about the lens."""
        return LensPrior(fov_deg=self.fov_deg, fisheye=self.fisheye)
