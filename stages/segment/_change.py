"""Change between two frames that the camera's motion does not explain.

Flow is unreliable in textureless regions and wrong on fast objects. Change is visible in both
cases: the difference between a frame and the other one, warped back by the camera's motion and
matched in exposure. Where there is parallax, several depths are tried and the best fit counts (a
plane sweep), so that static points do not change.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Self

import cv2
import numpy as np

from pipeline.contract import Array
from stages._geometry.flicker import without_flicker

__all__ = [
    "WINDOW",
    "Change",
    "ComparedImage",
    "PlaneParallax",
    "change",
    "compared_pairs",
    "exposure",
    "swept_change",
]

WINDOW = 0.02
"""Side of the window over which the change is averaged, as a share of the longer side."""
SLIDES_PX = 0.7
"""Apparent shift of static edges that is tolerated: the accuracy of the registration."""
LEAST_NOISE = 1.0
"""Lower bound of the noise level, in gray levels."""
TIMES_NOISE = 4.0
SAMPLE = 4
"""Pixel stride, in rows and columns, at which exposure and noise are estimated."""
DARK, LEAST_SAMPLES = 8, 20
"""Gray level below which a ratio is unreliable, and the minimum number of pixels for a median."""
STEP_PX, MOST_DEPTHS = 2.0, 6
"""Parallax between two tested depths, and the maximum number of depths on either side."""
UNSEEN = -1e6
"""Value of pixels outside the other frame; interpolation with it stays negative."""


@dataclass(frozen=True, slots=True, eq=False)
class ComparedImage:
    """A frame at the resolution at which motion is detected."""

    gray: Array
    """float32 [H, W]: gray levels; negative where the scene is hidden."""
    low: Array
    """float32 [H, W]: lowest gray level of each pixel if edges shift slightly."""
    high: Array
    """float32 [H, W]: highest gray level of each pixel if edges shift slightly."""
    edges: Array
    """float32 [H, W]: gradient magnitude, gray levels per pixel."""

    @classmethod
    def of(cls, luma: Array, hidden: Array | None = None) -> Self:
        """Convert gray levels, uint8 [H, W].

        What moves into the `hidden` pixels, bool [H, W], leaves the image as at its border.
        """
        gray = luma.astype(np.float32)
        dx = cv2.Sobel(gray, cv2.CV_32F, 1, 0, scale=1 / 8)
        dy = cv2.Sobel(gray, cv2.CV_32F, 0, 1, scale=1 / 8)
        window = np.ones((3, 3), np.uint8)
        low, high = cv2.erode(gray, window), cv2.dilate(gray, window)
        part = np.float32(SLIDES_PX)
        low, high = gray + part * (low - gray), gray + part * (high - gray)
        if hidden is not None:
            gray[hidden] = UNSEEN
        return cls(gray, low, high, cv2.magnitude(dx, dy))

    def halved(self) -> Self:
        """Return the frame at half the size."""
        return type(self)(*(_halved(a) for a in (self.gray, self.low, self.high, self.edges)))


@dataclass(frozen=True, slots=True, eq=False)
class PlaneParallax:
    """Camera motion between two frames as plane + parallax.

    Planes parallel to the dominant one move by H + g e n^T, with n = (0, 0, 1) and the epipole e
    (Hartley and Zisserman, 13.1): one scalar g per depth.
    """

    H: Array | None = None
    """[3, 3]: homography of the dominant plane, from pixels (centers at 0.5) to those of the other
    frame; None if the camera is static."""
    epipole: Array | None = None
    """[3]: homogeneous epipole in the other frame; None where there is no parallax."""
    depths: tuple[float, float] = (0.0, 0.0)
    """Minimum and maximum of g."""

    def reversed(self) -> PlaneParallax:
        """Return the inverse motion."""
        if self.H is None:
            return self
        back = np.linalg.inv(self.H)
        return PlaneParallax(
            back, None if self.epipole is None else -back @ self.epipole, self.depths
        )

    def halved(self) -> PlaneParallax:
        """Return the same motion for frames at half the size."""
        half, twice = np.diag([0.5, 0.5, 1]), np.diag([2.0, 2, 1])
        H = None if self.H is None else half @ self.H @ twice
        return replace(self, H=H, epipole=None if self.epipole is None else half @ self.epipole)

    def begun_at(self, box: tuple[slice, slice]) -> PlaneParallax:
        """Return the same motion for a crop of the first frame."""
        top, left = (part.start or 0 for part in box)
        if not (top or left):
            return self
        H = np.eye(3) if self.H is None else self.H
        return replace(self, H=H @ np.array([[1, 0, left], [0, 1, top], [0, 0, 1]]))

    def field(self, shape: tuple[int, ...], every: int = 1) -> Array:
        """Return the positions of the pixels [H, W] warped by the plane, float32 [H, W, 2] px.

        Of every n-th row and column, starting with the first.
        """
        height, width = shape
        u, v = np.arange(0, width, every) + 0.5, np.arange(0, height, every) + 0.5
        grid = np.empty((len(v), len(u), 2), np.float32)
        grid[..., 0] = u
        grid[..., 1] = v[:, None]
        return grid if self.H is None else cv2.perspectiveTransform(grid, self.H)

    def parallax(self, points: Array) -> Array:
        """Return the displacement of points [N, 2] px of the first frame per unit of g."""
        assert self.H is not None
        assert self.epipole is not None
        x, y, w = self.H @ np.column_stack([points, np.ones(len(points))]).T
        ex, ey, ez = self.epipole
        return np.stack([(ex - ez * x / w) / w, (ey - ez * y / w) / w], axis=1)

    def reach_px(self, shape: tuple[int, ...]) -> float:
        """Return half the maximum parallax between the nearest and farthest depth, px."""
        if self.epipole is None:
            return 0.0
        height, width = shape
        corners = np.array([[0, 0], [width, 0], [0, height], [width, height]], np.float64)
        longest = float(np.linalg.norm(self.parallax(corners), axis=1).max())
        return longest * (self.depths[1] - self.depths[0]) / 2


@dataclass(frozen=True, slots=True, eq=False)
class Change:
    """Per-pixel change of a frame."""

    difference: Array
    """float32 [H, W]: gray levels; 0 outside the other frame."""
    noise: float
    """Median difference; infinite if the frames do not overlap."""

    def beyond(self, noise: float) -> Array:
        """Return the change relative to the limit for this noise: above 1 it is significant."""
        return self.difference / np.float32(TIMES_NOISE * max(1.4826 * noise, LEAST_NOISE))


def compared_pairs(
    images: Array, size: tuple[int, int], hidden: Array | None
) -> list[tuple[ComparedImage, ComparedImage]]:
    """Return the neighboring frames of a clip, uint8 [T, H, W, 3], at a size (width, height)."""
    lumas = (cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in images)
    small = [cv2.resize(luma, size, interpolation=cv2.INTER_AREA) for luma in lumas]
    pairs = list(pairwise(ComparedImage.of(luma, hidden) for luma in small))
    for t, (first, second) in enumerate(map(without_flicker, small, small[1:])):
        if first is not small[t]:
            pairs[t] = ComparedImage.of(first, hidden), ComparedImage.of(second, hidden)
    return pairs


def exposure(there: ComparedImage, here: ComparedImage) -> float:
    """Return the gain that matches one image's exposure to another's: the median ratio.

    A gain before the display's transfer curve (a power function) is also a gain after it.
    """
    a, b = (image.gray[::SAMPLE, ::SAMPLE] for image in (there, here))
    good = (a > DARK) & (b > DARK)
    if np.count_nonzero(good) < LEAST_SAMPLES:
        return 1.0
    return float(np.median(b[good] / a[good]))


def change(
    picture: ComparedImage,
    other: ComparedImage,
    camera: PlaneParallax,
    flow: Array | None = None,
    where: Array | None = None,
    gain: float | None = None,
) -> Change:
    """Return the difference between two frames at the depth where it is smallest.

    Args:
        picture: The frame.
        other: The frame before or after it.
        camera: Camera motion from the first to the second.
        flow: float32 [H, W, 2] px to the other frame, NaN where it is unknown or not caused by the
            camera: the nearest objects move farther than the tested depths.
        where: bool [H, W]: only the bounding box of these pixels is compared; the rest is 0.
        gain: Exposure of the frame as a multiple of the other's; by default that of the images.
    """
    shape = picture.gray.shape
    gain = exposure(other, picture) if gain is None else gain
    window = (2 * round(WINDOW * max(shape) / 2) + 1,) * 2
    box = (slice(None), slice(None)) if where is None else _box(where, window[0])
    low, high = picture.low[box], picture.high[box]
    least = np.full(low.shape, np.inf, np.float32)
    for there in _brought_back(other.gray, camera.begun_at(box), flow, low.shape):
        outside = there < 0
        there *= np.float32(gain)
        # Birchfield and Tomasi (PAMI 1998): values between those of the neighbors do not count.
        difference = cv2.absdiff(there, cv2.min(cv2.max(there, low), high))
        difference[outside] = 0
        # Compare whole windows: too many single pixels match at some depth.
        difference = cv2.blur(difference, window)
        difference[outside] = np.inf
        cv2.min(least, difference, least)
    unseen = least == np.inf
    few = least[::SAMPLE, ::SAMPLE][~unseen[::SAMPLE, ::SAMPLE]]
    least[unseen] = 0
    found = np.zeros(shape, np.float32)
    found[box] = least
    return Change(found, float(np.median(few)) if few.size else np.inf)


def swept_change(
    picture: ComparedImage, other: ComparedImage, camera: PlaneParallax, where: Array, gain: float
) -> Change:
    """Return the same as `change`, for a camera with parallax, from images of half the size.

    There, half as many depths are enough: a sweep takes an eighth of the time.
    """
    height, width = where.shape
    small = _halved(where.astype(np.float32))
    images = picture.halved(), other.halved()
    found = change(*images, camera.halved(), where=small > 0, gain=gain)
    return replace(found, difference=cv2.resize(found.difference, (width, height)))


def _halved(image: Array) -> Array:
    height, width = image.shape
    size = (max(1, round(width / 2)), max(1, round(height / 2)))
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA)


def _box(where: Array, margin: int) -> tuple[slice, slice]:
    """Return the row and column slices of the pixels' bounding box, with a margin."""
    left, top, width, height = cv2.boundingRect(where.astype(np.uint8))
    return (
        slice(max(top - margin, 0), top + height + margin),
        slice(max(left - margin, 0), left + width + margin),
    )


def _brought_back(
    there: Array, camera: PlaneParallax, flow: Array | None, shape: tuple[int, ...]
) -> Iterator[Array]:
    """Yield an image warped to the other camera, for each depth; negative where unseen."""
    if flow is not None:
        at = PlaneParallax().field(there.shape) - np.float32(0.5) + flow
        cv2.patchNaNs(at, -2)
        yield cv2.remap(there, at, None, cv2.INTER_LINEAR, borderValue=UNSEEN)
    if camera.H is None:
        yield there[: shape[0], : shape[1]].copy()
        return
    height, width = shape
    half = np.array([[1, 0, 0.5], [0, 1, 0.5], [0, 0, 1]])
    flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    depths = min(int(np.ceil(camera.reach_px(there.shape) / STEP_PX)), MOST_DEPTHS)
    for g in np.linspace(*camera.depths, 2 * depths + 1):
        plane = camera.H.copy()
        if camera.epipole is not None:
            plane[:, 2] += g * camera.epipole
        # OpenCV's pixel centers are at integer coordinates.
        back = np.linalg.inv(half) @ plane @ half
        yield cv2.warpPerspective(there, back, (width, height), flags=flags, borderValue=UNSEEN)
