"""Model of a camera that only rotates and zooms, and its residuals.

Between two images of such a camera every point moves by the homography `K2 R K1^-1`, regardless of
its depth (Hartley and Zisserman, Multiple View Geometry, 8.4). Residuals of the best fit are
parallax, moving objects or noise.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np

from pipeline.contract import Array

__all__ = ["LEAST_TURN_DEG", "RotationZoom", "fit_rotation_zoom"]

LEAST_TURN_DEG = 1.0
"""Rotation between two keyframes below which the camera does not turn."""
FOCAL_PRIOR = (0.0, 0.5)
"""Mean and deviation of log(f / longer side): phones are near 0.8, COLMAP's guess is 1.2."""
LONG_PRIOR = 1.1
"""Its mean for a long lens: a field of view of 19 degrees."""
DISTORTION_DEVIATION = 0.03
"""Deviation of the radial coefficient, where the image corner has radius 1 (half diagonal)."""
STEPS, MOST_STEPS = 12, 40
"""Number of steps that most fits need, and those of a wide turn with a long lens."""
SETTLED_PX = 0.05
"""Motion of the points in a step below which the fit has converged."""
DIFFERENCE = 1e-6
"""Step of the numeric derivatives."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RotationZoom:
    """A fitted rotation and zoom."""

    R: Array
    """float64 [3, 3]: maps directions from the first camera to the second."""
    focal_px: float
    """Focal length of the first image; close to the prior if the rotation is too small."""
    zoom: float
    """Focal length of the second image over that of the first."""
    residual_px: Array
    """float64 [N]: distance of each second point from its prediction by the model."""

    @property
    def angle_deg(self) -> float:
        """Rotation angle of the camera in degrees."""
        return float(np.degrees(np.arccos(np.clip((np.trace(self.R) - 1) / 2, -1, 1))))


def fit_rotation_zoom(
    p: Array,
    q: Array,
    size: tuple[int, int],
    *,
    focal_px: float | None = None,
    long_lens: bool = False,
    noise_px: float = 1,
) -> RotationZoom:
    """Fit the rotation and zoom that map points `p` to `q`, both [N, 2] px, with outliers.

    Args:
        p: Points in the first image.
        q: The same points in the second image.
        size: Width and height of both images.
        focal_px: Focal length, if known.
        long_lens: Whether to look for a field of view of about 14 to 25 degrees. The fit often
            does not converge to those from the usual ones.
        noise_px: Points with residuals of several times this are downweighted (Cauchy weights).
    """
    center = np.array(size) / 2
    side = float(max(size))
    a, b = np.asarray(p, np.float64) - center, np.asarray(q, np.float64) - center
    half_diagonal = float(np.hypot(*center))
    # Parameters: rotation vector, log zoom, log(f / side), radial distortion.
    x = np.zeros(6)
    x[4] = np.log(focal_px / side) if focal_px else LONG_PRIOR if long_lens else FOCAL_PRIOR[0]
    # From no zoom, a factor of 1.5 or more may not converge.
    x[3] = np.log(_spread(b) / _spread(a))
    x[:3] = cv2.Rodrigues(_align_directions(a, b / np.exp(x[3]), np.exp(x[4]) * side))[0].ravel()
    prior_mean = x[4]
    prior_weight = np.array([0, 0, 0, 0, 1e6 if focal_px else FOCAL_PRIOR[1] ** -2, 0])
    prior_weight[5] = DISTORTION_DEVIATION**-2
    target = np.array([0, 0, 0, 0, prior_mean, 0])

    a, b = np.ascontiguousarray(a.T), np.ascontiguousarray(b.T)
    radius2 = np.sum((a / half_diagonal) ** 2, axis=0)

    def moved(x: Array) -> Array:
        """Return the predicted points [B, 2, N] for several sets of parameters [B, 6]."""
        R = np.stack([cv2.Rodrigues(one[:3])[0] for one in x])
        log_zoom, log_focal, k = x.T[3:, :, None, None]
        f = np.exp(log_focal) * side
        rays = R[:, :, :2] @ (a * ((1 + k * radius2) / f)) + R[:, :, 2:]
        ideal = rays[:, :2] * (f * np.exp(log_zoom) / np.maximum(rays[:, 2:], 1e-3))
        # The inverse of a small radial distortion to first order.
        return ideal * (1 - k * np.sum((ideal / half_diagonal) ** 2, axis=1, keepdims=True))

    # Start with the median residual as scale and tighten it, which downweights outliers.
    scale = max(noise_px, float(np.median(np.linalg.norm(moved(x[None]) - b, axis=1))))
    offsets = DIFFERENCE * np.eye(7, 6, -1)
    for count in range(1, MOST_STEPS + 1):
        predicted = moved(x + offsets)
        error = b - predicted[0]
        weight = 1 / (1 + np.sum(error**2, axis=0) / (2 * scale) ** 2)
        jacobian = (predicted[1:] - predicted[0]) / DIFFERENCE
        weighted = jacobian * (weight / noise_px**2)
        normal = np.einsum("jin,kin->jk", weighted, jacobian) + np.diag(prior_weight + 1e-6)
        gradient = np.einsum("jin,in->j", weighted, error) + prior_weight * (target - x)
        step = np.clip(np.linalg.solve(normal, gradient), -0.3, 0.3)
        x = x + step
        scale = max(noise_px, 0.7 * scale)
        if count >= STEPS and np.abs(np.tensordot(step, jacobian, 1)).max() < SETTLED_PX:
            break
    residual = np.linalg.norm(b - moved(x[None])[0], axis=0)
    return RotationZoom(
        R=cv2.Rodrigues(x[:3])[0],
        focal_px=float(np.exp(x[4]) * side),
        zoom=float(np.exp(x[3])),
        residual_px=residual,
    )


def _spread(points: Array) -> float:
    """Return the median distance of points [N, 2] from their middle, px; at least 1."""
    return max(float(np.median(np.linalg.norm(points - np.median(points, axis=0), axis=1))), 1.0)


def _align_directions(a: Array, b: Array, f: float) -> Array:
    """Return the rotation between bundles of rays, robustly (reweighted Kabsch)."""
    u, v = (np.column_stack([c / f, np.ones(len(c))]) for c in (a, b))
    u, v = (w / np.linalg.norm(w, axis=1, keepdims=True) for w in (u, v))
    weight = np.ones(len(a))
    R = np.eye(3)
    for _ in range(8):
        U, _, Vt = np.linalg.svd((v * weight[:, None]).T @ u)
        R = U @ np.diag([1, 1, np.linalg.det(U @ Vt)]) @ Vt
        error = np.linalg.norm(v - u @ R.T, axis=1)
        weight = 1 / np.maximum(error, 1 / f)
    return R
