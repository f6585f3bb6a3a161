"""Camera poses by COLMAP: structure from motion on the keyframes, without prior knowledge.

SIFT features are matched between neighboring keyframes, at increasing gaps and wherever images
look alike. For mapping and the fallback strategies see `_structure.py`.
"""

from __future__ import annotations

from pydantic import Field

from stages.pose._mapping.options import MappingOptions
from stages.pose._matching.front_end import FrontEnd, SiftFrontEnd
from stages.pose._structure import StructureFromMotion

__all__ = ["Config", "Model"]

FEWEST, MOST = 1500, 3000
"""Range of the number of features per keyframe."""
ALL_FEATURES = 45_000
"""Number of features of all keyframes together: a short video has more per keyframe, in the same
time. Measured on 20 keyframes of a real video: trajectory error 0.633 % with 1,500 each, 0.623 %
with 2,250."""


class Config(MappingOptions):
    """SIFT and mapping options."""

    features: int | None = Field(
        None,
        ge=100,
        le=20_000,
        description=f"strongest SIFT features per keyframe; if unset, {FEWEST} to {MOST}: more for "
        "fewer keyframes, and where neighboring ones share little",
    )


class Model(StructureFromMotion[Config]):
    """Structure from motion on SIFT features."""

    otherwise = ", or try pose.model=learned"
    tracks = True

    def most(self, keyframes: int) -> int:
        """Return the number of features per keyframe in the first attempt."""
        return self.config.features or min(max(ALL_FEATURES // keyframes, FEWEST), MOST)

    @property
    def front_end(self) -> FrontEnd:
        """SIFT front end."""
        return SiftFrontEnd(wide_baseline=0 if self.config.features else MOST)
