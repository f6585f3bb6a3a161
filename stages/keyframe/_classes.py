"""Class of each pixel of the keyframes, from the labels of `segment`."""

from __future__ import annotations

import math
from collections.abc import Iterable

import cv2
import numpy as np

from pipeline.contract import Array, Masks

__all__ = ["ClassNames"]

MOST = 255
"""Largest number of labels in a byte; pixels with other labels count as unlabeled."""


class ClassNames:
    """Numbers of the labels of a stream, in the order in which they appear."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._number = {name: number for number, name in enumerate(names, 1)}

    @property
    def names(self) -> tuple[str, ...]:
        """Labels by ascending number, which begins at 1."""
        return tuple(self._number)

    def of(self, masks: Masks, t: int) -> Array | None:
        """Return the class of each pixel of frame t, as a PNG; None if nothing is labeled.

        Moving objects are excluded. Boxes without masks are filled, the smallest last.
        """
        rows = np.flatnonzero(masks.frame == t)
        if not len(rows) or masks.moving[t].all():
            return None
        if masks.instance is None:
            instance = _filled(masks.box[rows], masks.moving[t].shape)
        else:
            instance = masks.instance[t]
        instance = np.where(masks.moving[t], 0, instance)
        shown = np.unique(instance[instance > 0])
        if not len(shown):
            return None
        numbers = np.zeros(len(rows) + 1, np.uint8)
        numbers[shown] = [self._number_of(masks.label[rows[n - 1]]) for n in shown.tolist()]
        return cv2.imencode(".png", numbers[instance])[1]

    def _number_of(self, label: str) -> int:
        if label not in self._number and len(self._number) < MOST:
            self._number[label] = len(self._number) + 1
        return self._number.get(label, 0)


def _filled(boxes: Array, size: tuple[int, ...]) -> Array:
    """Return the number of the smallest box [N, 4] px around each pixel, from 1; 0 for none."""
    instance = np.zeros(size, np.uint16)
    area = np.prod(boxes[:, 2:] - boxes[:, :2], axis=1)
    for n in np.argsort(-area, kind="stable").tolist():
        left, top, right, bottom = boxes[n].tolist()
        instance[int(top) : math.ceil(bottom), int(left) : math.ceil(right)] = n + 1
    return instance
