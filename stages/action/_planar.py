"""Robust fit of a planar flow model, and the camera motion derived from it.

A camera that rotates or zooms, or that translates past a plane, induces a flow field of eight
parameters (Longuet-Higgins and Prazdny 1980; Adiv, PAMI 1985, eq. 6)::

    u = a + b x + c y + g x² + h x y
    v = d + e x + f y + g x y + h y²

With focal length F (in widths) and rotation ω, a camera that does not translate has a = -F ω_y,
d = F ω_x, c = -e = ω_z, b = f = zoom, g = a / F², h = d / F². Any deviation is parallax: b ≠ f or
c ≠ -e (translation past a slanted plane) or a residual (points in front of or behind the plane).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from stages.action._samples import FlowSamples

__all__ = ["CameraMotion", "PlanarFit", "camera_motion", "fit_plane"]

Array = npt.NDArray[Any]

NOISE_PX = 0.25
"""Error of reliable flow: measured 0.1-0.3 px (DIS fast, rendered rooms)."""
COARSE_TO_FINE = (2.0, 1.5, 1.0, 1.0, 1.0, 1.0)
"""Scale of the robust weight in each iteration, in medians of the current residual."""
RADIUS = 0.3
"""Mean distance of a pixel from the center of a 16:9 image, in widths: converts zoom and roll rates
to mean image motion, comparable to pan and tilt."""
GROUND = 0.3
"""Image motion per unit of ground shear: the ground's share of half the image height."""
ORBIT = (1.2, 2.0)
"""Ratios of bend and shear to mean motion at which a truck starts to count, and fully counts, as an
orbit: an orbit rotates against its translation. The corner of a room that passes by bends the flow
by up to 1.2 of its mean (measured in the rendered rooms)."""
LONGER = 1.5
"""Ratio of the DIS noise along the motion to that across it (measured on zooms)."""
UNSURE = 0.7
"""Spurious shear caused by people moving in the image, in residuals across the motion."""
BEND = 0.12
"""Mean of x² + y² over a 16:9 image in widths: converts bend to mean image motion."""
AT_REST = 0.7
"""Ratio of static samples to those that follow the motion above which the camera is static."""
FITTING_PX, FITTING_SHARE = 1.5, 0.3
"""Maximum residual, in pixels and as a share of the motion, at which a sample follows the dominant
motion, parallax included."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PlanarFit:
    """Dominant motion of a pair."""

    parameters: Array
    """float64 [8]: a, d, b, c, e, f, g, h of the module's equations, in widths per pair."""
    fitted: Array
    """float64 [N, 2]: flow predicted by the model at the samples."""
    residual: Array
    """float64 [N, 2]: measured flow minus `fitted`."""
    size: float
    """Mean length of `fitted` in widths."""
    support: float
    """Share of the samples, 0..1, that are trusted and follow the motion, parallax included."""


def fit_plane(samples: FlowSamples) -> PlanarFit:
    """Fit by least squares, then by coarse-to-fine reweighted least squares (Geman-McClure)."""
    basis, flow = _basis(samples.at), samples.flow.T.ravel()
    # Without any texture the system is singular; a small ridge keeps it solvable.
    ridge = 1e-6 * max(samples.weight.sum(), 1e-9) * np.array([0.01, 0.01, 1, 1, 1, 1, 1, 1])
    parameters, noise = np.zeros(8), NOISE_PX * samples.pixel
    for factor in (None, *COARSE_TO_FINE):
        weight = samples.weight
        if factor is not None:
            square = np.square(flow - parameters @ basis).reshape(2, -1).sum(axis=0)
            scale = max(factor * float(np.sqrt(np.median(square))), noise)
            weight = weight / (1 + square / scale**2) ** 2
        weighted = basis * np.tile(weight, 2)
        parameters = np.linalg.solve(weighted @ basis.T + np.diag(ridge), weighted @ flow)
    found = _with(samples, basis, parameters)
    if _rather_at_rest(samples, found):
        return _with(samples, basis, np.zeros(8))
    return found


def _with(samples: FlowSamples, basis: Array, parameters: Array) -> PlanarFit:
    fitted = (parameters @ basis).reshape(2, -1).T
    residual = samples.flow - fitted
    total = max(float(samples.weight.sum()), 1e-12)
    size = float(np.sqrt((samples.weight * (fitted**2).sum(axis=1)).sum() / total))
    limit = max(FITTING_PX * samples.pixel, FITTING_SHARE * size)
    follows = np.linalg.norm(residual, axis=1) <= limit
    support = float(np.mean(follows & (samples.confidence > 0.5)))
    return PlanarFit(
        parameters=parameters, fitted=fitted, residual=residual, size=size, support=support
    )


def _rather_at_rest(samples: FlowSamples, found: PlanarFit) -> bool:
    """Return whether the fit locked on to an object in front of a textureless static background."""
    if found.support > 0.5 or found.size < 2 * samples.pixel:
        return False
    still = np.linalg.norm(samples.flow, axis=1) < samples.pixel
    return float(np.mean(still & (samples.confidence > 0.5))) > AT_REST * found.support


def _basis(at: Array) -> Array:
    """Return the flow at points [N, 2] for each parameter, [8, 2 N]: all u, then all v."""
    x, y = at.T
    one, zero = np.ones_like(x), np.zeros_like(x)
    u = [one, zero, x, y, zero, zero, x * x, x * y]
    v = [zero, one, zero, zero, x, y, x * y, y * y]
    return np.hstack([u, v])


@dataclass(frozen=True, kw_only=True, slots=True)
class CameraMotion:
    """Camera motion in one pair, as mean image motion in widths, signed like the labels."""

    pan: float
    """Positive: the scene moves left, so the camera turned or moved right."""
    tilt: float
    """Positive: the scene moves down, so the camera turned up."""
    zoom: float
    """Positive: the scene expands."""
    roll: float
    """Positive: the scene turns counter-clockwise, so the camera turned clockwise."""
    truck: float
    """Positive: the camera moved right, given parallax. Equals `pan`, except in an orbit, where the
    rotation derived from the flow's bend and shear is subtracted."""
    shear: Array
    """float64 [2]: image motion from sliding or turning off-axis planes; 0 for a camera that only
    rotates and zooms."""
    bend: Array
    """float64 [2]: image motion from the bend of slanted planes that approach; 0 under a zoom, and
    under a rotation if the focal length is correct."""
    spread: float
    """Median residual along the motion minus the noise across it: depth off the plane."""
    noise: float
    """Noise level that shear and spread must exceed."""
    size: float
    """Mean length of the dominant motion."""


def camera_motion(samples: FlowSamples, fit: PlanarFit, focal: float) -> CameraMotion:
    """Derive the camera's motion from the fit; `focal` is the focal length in widths."""
    a, d, b, c, e, f, g, h = fit.parameters
    # The smaller of the two: for translation past a slanted plane only one is nonzero.
    zoom, roll = _common(b, f), _common(c, -e)
    # An approaching slanted plane also bends the flow, by up to its slope times the zoom (slopes up
    # to 1.2 in the rendered rooms); only the excess is rotation. The ground, near at the bottom and
    # far at the top, shears the flow of a truck.
    bend = np.sign(g) * max(abs(g) - 1.2 * abs(zoom), 0.0)
    turned = bend * focal**2 - GROUND * (c + e)
    orbit = np.clip((abs(turned) / max(abs(a), 1e-9) - ORBIT[0]) / (ORBIT[1] - ORBIT[0]), 0, 1)
    along, across = _along_and_across(samples.weight, fit)
    return CameraMotion(
        pan=float(-a),
        tilt=float(d),
        zoom=zoom * RADIUS,
        roll=roll * RADIUS,
        truck=float(orbit * turned - a),
        shear=RADIUS / 2 * np.array([b - f, c + e]),
        bend=BEND * np.array([g - a / focal**2, h - d / focal**2]),
        spread=float(np.sqrt(max(along**2 - LONGER * across**2, 0.0))),
        noise=UNSURE * across,
        size=fit.size,
    )


def _common(first: float, second: float) -> float:
    if first * second <= 0:
        return 0.0
    return float(np.sign(first) * min(abs(first), abs(second)))


def _along_and_across(weight: Array, fit: PlanarFit) -> tuple[float, float]:
    """Return the median residual along the fitted flow and across it.

    Parallax of a camera that translates without rotating lies along it; noise lies in both
    directions.
    """
    length = np.linalg.norm(fit.fitted, axis=1)
    keep = (length > 0.3 * np.median(length)) & (weight > 0.1)
    if keep.sum() < 16:
        return 0.0, 0.0
    direction = fit.fitted[keep] / np.maximum(length[keep], 1e-12)[:, None]
    x, y = fit.residual[keep].T
    along = np.abs(x * direction[:, 0] + y * direction[:, 1])
    across = np.abs(x * direction[:, 1] - y * direction[:, 0])
    return float(np.median(along)), float(np.median(across))
