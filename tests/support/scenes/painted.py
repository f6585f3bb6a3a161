"""The textures of rooms, kept on disk, for scenes that are built from them.

Such a scene needs them even if its pictures are in the cache, and painting takes several seconds.
"""

from dataclasses import asdict
from functools import lru_cache

from tests.support.scenes.atlas import Atlas, paint
from tests.support.scenes.cache import cached_arrays


@lru_cache(maxsize=2)
def painted(seed: int, texel_m: float) -> Atlas:
    """Return what `paint` does."""
    key = "atlas", int(seed), float(texel_m)
    return Atlas(**cached_arrays(key, lambda: asdict(paint(seed, texel_m))))
