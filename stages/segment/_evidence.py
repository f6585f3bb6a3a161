"""Pixels of a frame pair that move independently: motion that the camera does not explain.

The homography that most of the image follows is the motion of the dominant plane; a camera that
only rotates or zooms moves the whole image that way. The residual is parallax or an object.
Parallax is limited by depth, and points to or away from one epipole (plane + parallax: Irani and
Anandan, PAMI 1998, eq. 7). Residuals too long for depth are therefore detected first and excluded
from the fundamental matrix that tests the rest: otherwise it would fit them as parallax (measured:
a ball that covers a fifth of a room becomes an inlier).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import cv2
import numpy as np

from pipeline.contract import Array
from stages._geometry.plane_and_parallax import fundamental_matrix, sampson_distance
from stages._geometry.vector_fields import masked
from stages.segment._change import (
    Change,
    ComparedImage,
    PlaneParallax,
    change,
    exposure,
    swept_change,
)
from stages.segment._patches import matters

__all__ = ["SURE", "MotionEvidence", "changed_since", "evidence_of_motion"]

ACROSS = 64
"""Samples per row of the image."""
LEAST_SAMPLES = 40
EVERY = 2
"""Pixel stride, in rows and columns, at which flow is compared with the camera's motion."""
MANY = 300
"""Approximate maximum number of samples used to estimate the camera's motion."""
TEXTURED = 2.0
"""Gradient in gray levels per pixel below which flow is unreliable."""
SURE = 0.5
"""Flow confidence below which a pixel is ignored."""
MOVING_PX, LEAST_PX = (0.25, 1.0), (0.6, 1.2)
"""Camera motion at which the camera counts as static and as moving, and the minimum residual of an
object for each: edges shift along themselves by up to a pixel (measured for `action/motion`)."""
TIMES_NOISE = 5.0
"""Minimum residual of an object, as a multiple of the median residual."""
OF_MOTION = 0.15
"""Minimum residual of an object, as a share of the camera's motion: flow errors scale with it."""
FLAT = 0.02
"""Median residual, as a share of the camera's motion, up to which there is no parallax."""
DEPTH = (0.3, 2.0)
"""Maximum residual attributed to depth, as a multiple of the camera's motion: without and with
significant parallax."""
NEAR = 0.03
"""Side of the area around a changed pixel in which flow counts, as a share of the longer side."""
CELLS = 24
"""Number of cells along the longer side that vote on whether the camera is static."""
CLEARLY, LEAST_VOTE = 0.9, 0.05
"""Conditions for a cell to vote: one change is below this share of the other, and by this many gray
levels."""
LEAST_OFF_LINE_PX = 1.0
"""Minimum distance of an object from its epipolar line."""
MOST_DEPTH, NEARER = 0.98, 2.0
"""Quantile of the samples' parallax up to which depths are tested, and the factor by which the
range is extended on its longer side."""
MOST_REACH = 0.04
"""Parallax, as a share of the longer side, above which change is not evidence: with so many depths
one fits almost anything, and near objects still exceed them."""
LEAST_TRUSTED = 0.5
"""Minimum share of textured points with trusted flow; below it no motion is reported. Measured:
0.2-0.35 on photographs taken one after the other, above 0.55 on videos."""


@dataclass(frozen=True, slots=True)
class _Samples:
    """Textured points with trusted flow."""

    here: Array
    """float64 [N, 2] px: positions in the first frame."""
    there: Array
    """float64 [N, 2] px: positions in the second frame."""
    trusted: float
    """Share of the textured points whose flow is trusted."""


@dataclass(frozen=True, slots=True, eq=False)
class MotionEvidence:
    """Per-pixel evidence of motion in a pair of frames; values above 1 indicate motion."""

    motion: Array
    """float32 [H, W]: flow beyond what the camera explains, near pixels that change; 0 where the
    flow is unknown."""
    change: Array
    """float32 [H, W]: change beyond noise, at the best-fitting depth."""
    camera: PlaneParallax | None
    """Camera motion; None where it is unknown, in which case no motion is reported."""
    noise: float = 0.0
    """Noise level of the change, gray levels."""
    gain: float = 1.0
    """Exposure of the first frame as a multiple of the second's."""


def evidence_of_motion(
    flow: Array,
    confidence: Array,
    here: ComparedImage,
    after: ComparedImage,
    pixel: float = 1.0,
    soon: bool = True,
    ignored: Array | None = None,
) -> MotionEvidence:
    """Detect independent motion between two frames.

    Args:
        flow: float32 [H, W, 2] px to the next frame.
        confidence: float32 [H, W] in 0..1.
        here: The first frame.
        after: The next frame.
        pixel: Pixel size at the flow's resolution, px: the unit of its error.
        soon: Whether the frames are close enough in time to tell motion from parallax.
        ignored: bool [H, W]: pixels that do not show the scene; None for none.
    """
    nothing = np.zeros_like(here.gray)
    edges = here.edges if ignored is None else np.where(ignored, np.float32(0), here.edges)
    samples = _sampled(flow, confidence, edges)
    if samples is not None and samples.trusted < LEAST_TRUSTED:
        return MotionEvidence(nothing, nothing, None)
    gain = exposure(after, here)
    still = change(here, after, PlaneParallax(), gain=gain)
    camera, changed = _plane(samples, here, after, still, pixel, gain)
    strength = nothing
    if samples is not None:
        found, strength = _beyond_camera(samples, camera, flow, pixel, soon)
        if found is None:
            return MotionEvidence(nothing, nothing, None)
        if found.epipole is not None:
            if found.reach_px(nothing.shape) > MOST_REACH * max(nothing.shape):
                return MotionEvidence(nothing, nothing, None)
            fits = (confidence >= SURE) & (strength < 1)
            own = masked(flow, fits, np.nan)
            camera, changed = found, change(here, after, PlaneParallax(found.H), own, gain=gain)
    noise = min(still.noise, changed.noise)
    alone = changed.beyond(noise)
    if ignored is not None:
        alone[ignored] = 0
    if camera.epipole is not None and matters(alone):
        # Sweep only the pixels that are still unexplained.
        swept = swept_change(here, after, camera, alone > 1, gain)
        alone = np.minimum(alone, swept.beyond(noise))
    # Objects are often textureless inside and change only at their boundaries.
    near = cv2.dilate(alone, _square(NEAR * max(alone.shape))) > 1
    # NaN, where the flow is unknown, compares as False.
    known = near & (confidence >= SURE) & (strength > 0)
    return MotionEvidence(np.where(known, strength, np.float32(0)), alone, camera, noise, gain)


def changed_since(
    here: ComparedImage, before: ComparedImage, pair: MotionEvidence, where: Array
) -> Array:
    """Return the change of a frame since the previous one, as `MotionEvidence.change`.

    Args:
        here: The frame.
        before: The previous frame.
        pair: Evidence of the pair, from the previous frame to this one.
        where: bool [H, W]: pixels to evaluate.
    """
    if pair.camera is None:
        return np.zeros_like(here.gray)
    back = pair.camera.reversed()
    if back.epipole is not None:
        return swept_change(here, before, back, where, 1 / pair.gain).beyond(pair.noise)
    return change(here, before, back, where=where, gain=1 / pair.gain).beyond(pair.noise)


def _plane(
    samples: _Samples | None,
    here: ComparedImage,
    after: ComparedImage,
    still: Change,
    pixel: float,
    gain: float,
) -> tuple[PlaneParallax, Change]:
    """Return the motion of the dominant plane, and the change beyond it.

    Args:
        samples: Flow samples; None if there are too few.
        here: The first frame.
        after: The next frame.
        still: Change under the assumption of a static camera.
        pixel: As for `evidence_of_motion`.
        gain: As for `change`.
    """
    H = None if samples is None else _dominant(samples, pixel)
    if H is None:
        return PlaneParallax(), still
    changed = change(here, after, PlaneParallax(H), gain=gain)
    return (
        (PlaneParallax(), still)
        if _rests(still.difference, changed.difference)
        else (PlaneParallax(H), changed)
    )


def _beyond_camera(
    samples: _Samples, camera: PlaneParallax, flow: Array, pixel: float, soon: bool
) -> tuple[PlaneParallax | None, Array]:
    """Return the camera's motion with its parallax, and the flow that exceeds it.

    Args:
        samples: Flow samples.
        camera: Motion of the dominant plane.
        flow: float32 [H, W, 2] px.
        pixel: As for `evidence_of_motion`.
        soon: As for `evidence_of_motion`.

    Returns:
        The motion, None if it cannot be separated from parallax; and the excess, float32 [H, W], in
        units of the limit, NaN where the flow is unknown.
    """
    H = np.eye(3) if camera.H is None else camera.H
    fitted = cv2.perspectiveTransform(samples.here[:, None], H)[:, 0]
    size = float(np.mean(np.linalg.norm(fitted - samples.here, axis=1)))
    length = np.linalg.norm(fitted - samples.there, axis=1)
    noise = 0.0 if camera.H is None else float(np.median(length))
    flat = camera.H is None or noise < FLAT * size or size < MOVING_PX[0] * pixel
    least = max(float(np.interp(size / pixel, MOVING_PX, LEAST_PX)) * pixel, TIMES_NOISE * noise)
    if not (flat or soon):
        return None, length
    limit = max(least, OF_MOTION * size, DEPTH[0 if flat else 1] * size)
    height, width = flow.shape[:2]
    flow = flow[::EVERY, ::EVERY]
    grid = PlaneParallax().field((height, width), EVERY)
    plane = camera.field((height, width), EVERY) - grid
    strength = cv2.magnitude(*cv2.split(flow - plane))
    # When the camera approaches, motion and parallax grow towards the image border.
    strength /= np.maximum(DEPTH[1] * cv2.magnitude(*cv2.split(plane)) * (not flat), limit)
    if flat:
        return camera, _repeated(strength, height, width)
    fits = length < limit
    here, there = samples.here[fits], samples.there[fits]
    F = fundamental_matrix(H, here, there, pixel)
    if F is None:
        return None, length
    median = float(np.median(sampson_distance(F, *here.T, *there.T)))
    off_line = max(LEAST_OFF_LINE_PX * pixel, TIMES_NOISE * median, OF_MOTION * size)
    x, y = cv2.split(grid)
    off = sampson_distance(F.astype(np.float32), x, y, x + flow[..., 0], y + flow[..., 1])
    found = PlaneParallax(H, np.linalg.svd(F)[0][:, 2])
    way = found.parallax(here)
    along = np.sum((there - fitted[fits]) * way, axis=1)
    g = along / np.maximum(np.sum(way**2, axis=1), 1e-12)
    low, high = (float(np.quantile(g, share)) for share in (1 - MOST_DEPTH, MOST_DEPTH))
    # Far points end at infinity, near ones anywhere, and few samples lie on the nearest.
    low, high = (NEARER * low, high) if -low > high else (low, NEARER * high)
    found = replace(found, depths=(low, high))
    strength = np.maximum(strength, off / np.float32(off_line))
    return found, _repeated(strength, height, width)


def _repeated(values: Array, height: int, width: int) -> Array:
    """Return values of every n-th pixel for all of them, [height, width]."""
    large = cv2.resize(values, None, fx=EVERY, fy=EVERY, interpolation=cv2.INTER_NEAREST)
    return large[:height, :width]


def _square(side: float) -> Array:
    return np.ones((2 * round(side / 2) + 1,) * 2, np.uint8)


def _rests(still: Array, moved: Array) -> bool:
    """Return whether a static camera explains the images better than a moving one.

    Cells vote, not pixels: an object in front of a textureless background has most of the texture,
    and the homography follows it.

    Args:
        still: float32 [H, W]: change if the camera is static.
        moved: float32 [H, W]: change if it moves by the homography.
    """
    height, width = still.shape
    cells = CELLS / max(height, width)
    size = (max(1, round(cells * width)), max(1, round(cells * height)))
    a, b = (cv2.resize(c, size, interpolation=cv2.INTER_AREA) for c in (still, moved))
    for_rest = np.count_nonzero(a < CLEARLY * b - LEAST_VOTE)
    return for_rest >= np.count_nonzero(b < CLEARLY * a - LEAST_VOTE)


def _sampled(flow: Array, confidence: Array, edges: Array) -> _Samples | None:
    """Sample textured points with trusted flow on a grid."""
    height, width = edges.shape
    step = max(1, round(max(width, height) / ACROSS))
    v, u = (a.ravel() for a in np.mgrid[step // 2 : height : step, step // 2 : width : step])
    moved = flow[v, u].astype(np.float64)
    textured = cv2.blur(edges, (5, 5))[v, u] >= TEXTURED
    good = textured & (confidence[v, u] >= SURE) & np.isfinite(moved).all(1)
    if good.sum() < LEAST_SAMPLES:
        return None
    here = np.stack([u[good], v[good]], axis=1) + 0.5
    return _Samples(here, here + moved[good], float(good.sum() / textured.sum()))


def _dominant(samples: _Samples, pixel: float) -> Array | None:
    """Return the homography that most samples follow, or None."""
    few = slice(None, None, 1 + len(samples.here) // MANY)
    method = (cv2.USAC_MAGSAC, pixel, None, 300, 0.99)
    H, _ = cv2.findHomography(samples.here[few], samples.there[few], *method)
    if H is None or not np.isfinite(H).all() or abs(np.linalg.det(H)) < 1e-9:
        return None
    return H
