"""Keeps what was computed for the views of a growing place, by the number of their frame."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Generic, TypeVar

import numpy as np
import numpy.typing as npt

from pipeline.contract import Array, Views

__all__ = ["ImageMap", "ImageMaps", "LeftPlaces"]

Map = npt.NDArray[np.float32]
T = TypeVar("T")

LEFT_BYTES = 150_000_000
"""Memory for the maps of places that the camera has left: 160 maps of 640x360."""
STRIDE = 8
"""Spacing in px at which an image is compared with what it was."""
CHANGED = 2.0
"""Mean difference in gray levels from which it has changed, as by a new estimate of the lens."""


class LeftPlaces(Generic[T]):
    """The values of the places that the camera has left, until it returns.

    Args:
        nbytes: Returns the size of a value.
    """

    def __init__(self, nbytes: Callable[[T], int]) -> None:
        self._nbytes = nbytes
        self._places: list[dict[int, T]] = []

    def exchange(self, values: dict[int, T], views: Views) -> dict[int, T]:
        """Return the values for the frames of a state, given those of the state before.

        These are put aside if the two have no frame in common. Of a place that is too large by
        itself, evenly spaced ones are kept.
        """
        index, first = set(views.index.tolist()), views.dropped_before
        if values and index.isdisjoint(values):
            self._places.append(values)
        found = {i: place[i] for place in [values, *self._places] for i in index & place.keys()}
        left = (sorted(place.items()) for place in self._places if index.isdisjoint(place))
        places = [some for items in left if (some := [one for one in items if one[0] >= first])]
        sizes = [sum(self._nbytes(value) for _, value in place) for place in places]
        while sum(sizes) > LEFT_BYTES and len(places) > 1:
            # A small place is soon estimated again, and is often a false start.
            smallest = sizes.index(min(sizes))
            del places[smallest], sizes[smallest]
        if sum(sizes) > LEFT_BYTES:
            (place,) = places
            rows = np.linspace(0, len(place) - 1, len(place) * LEFT_BYTES // sizes[0]).round()
            places = [[place[int(row)] for row in rows]]
        self._places = list(map(dict, places))
        return found


@dataclass(frozen=True, eq=False)
class ImageMap:
    """A map, and the view from which it was made."""

    values: Map
    """[H, W]."""
    focal_px: float
    pixels: Array
    """Some of the image; -1 where it was masked."""

    @cached_property
    def known_share(self) -> float:
        """Share of the values that are finite."""
        return np.count_nonzero(np.isfinite(self.values)) / self.values.size

    def holds(self, pixels: Array) -> bool:
        """Return whether the view still looks the same."""
        same_mask = np.array_equal(pixels < 0, self.pixels < 0)
        return same_mask and bool(np.abs(pixels - self.pixels).mean() < CHANGED)


class ImageMaps:
    """Maps that do not depend on poses, such as those of a stereo pair or a network."""

    def __init__(self) -> None:
        """Start without maps."""
        self._maps: dict[int, ImageMap] = {}
        self._left = LeftPlaces[ImageMap](lambda one: one.values.nbytes)

    def __contains__(self, frame: int) -> bool:
        return frame in self._maps

    def __getitem__(self, frame: int) -> ImageMap:
        return self._maps[frame]

    def follow(self, views: Views) -> None:
        """Continue with a state of the place, and forget the views that it has dropped."""
        self._maps = self._left.exchange(self._maps, views)

    def of(
        self, views: Views, make: Callable[[list[int]], Iterable[Map]], again: int | None = None
    ) -> list[ImageMap]:
        """Return the map of each view.

        Args:
            views: All views of the state, or some.
            make: Returns the maps of the views in some rows.
            again: Largest number of maps to make again because their images changed; None: all.
        """
        index = views.index.tolist()
        pixels = views.images[:, ::STRIDE, ::STRIDE, 1].astype(np.int16)
        if views.masks is not None:
            pixels[views.masks[:, ::STRIDE, ::STRIDE]] = -1
        new = [row for row, i in enumerate(index) if i not in self]
        changed = [
            row for row, i in enumerate(index) if i in self and not self._maps[i].holds(pixels[row])
        ]
        if rows := sorted(new + changed[:again]):
            for row, values in zip(rows, make(rows), strict=True):
                focal_px = float(views.intrinsics[row, 0, 0])
                # Copied, since a row would keep the others.
                self._maps[index[row]] = ImageMap(values.copy(), focal_px, pixels[row].copy())
        return [self._maps[i] for i in index]
