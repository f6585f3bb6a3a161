"""Rigid transforms, similarity transforms, intrinsics and axis conventions of other programs.

`T_a_b` maps coordinates from frame b to frame a: `x_a = T_a_b @ x_b`. Cameras have OpenCV axes
(x right, y down, z forward); pixel (0, 0) has its center at (0.5, 0.5).
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

__all__ = [
    "OPENCV_FROM_OPENGL",
    "align_cameras",
    "align_sim3",
    "invert",
    "project",
    "quaternion_wxyz",
    "rotation_angle_deg",
    "rotation_from_wxyz",
    "scale_intrinsics",
    "unproject",
    "upright",
    "without_scale",
    "y_up",
]

Array = npt.NDArray[Any]

OPENCV_FROM_OPENGL = np.diag([1.0, -1.0, -1.0, 1.0])
"""OpenGL and Blender cameras look along -z with y up: `T_world_cv = T_world_gl @ this`."""


def invert(T: Array) -> Array:
    """Invert rigid transforms [..., 4, 4] exactly, with the transpose of R instead of a solve."""
    R = np.swapaxes(T[..., :3, :3], -1, -2)
    inverse = np.zeros_like(T)
    inverse[..., :3, :3] = R
    inverse[..., :3, 3] = -(R @ T[..., :3, 3:])[..., 0]
    inverse[..., 3, 3] = 1
    return inverse


def without_scale(S: Array) -> Array:
    """Return the rigid transforms [..., 4, 4] with the rotation and translation of similarities."""
    T = S.copy()
    T[..., :3, :3] /= np.cbrt(np.linalg.det(S[..., :3, :3]))[..., None, None]
    return T


def quaternion_wxyz(R: Array) -> Array:
    """Return the unit quaternions (w >= 0) [..., 4] of rotations [..., 3, 3].

    Each is the eigenvector of a symmetric matrix with the largest eigenvalue (Bar-Itzhack 2000).
    Importing SciPy for this would take half a second.
    """
    turned = R - np.swapaxes(R, -1, -2)
    K = np.empty((*R.shape[:-2], 4, 4))
    K[..., 0, 0] = np.trace(R, axis1=-2, axis2=-1)
    K[..., 0, 1:] = K[..., 1:, 0] = turned[..., (2, 0, 1), (1, 2, 0)]
    K[..., 1:, 1:] = R + np.swapaxes(R, -1, -2) - K[..., :1, :1] * np.eye(3)
    q = np.linalg.eigh(K)[1][..., -1]
    return np.where(q[..., :1] < 0, -q, q)


def rotation_from_wxyz(q: Array) -> Array:
    """Return the rotations [..., 3, 3] of quaternions (w, x, y, z) of any length above zero."""
    from scipy.spatial.transform import Rotation

    return Rotation.from_quat(q, scalar_first=True).as_matrix()


def rotation_angle_deg(R: Array) -> Array:
    """Return the angles of rotations [..., 3, 3] in degrees."""
    cosine = (np.trace(R, axis1=-2, axis2=-1) - 1) / 2
    return np.degrees(np.arccos(np.clip(cosine, -1, 1)))


def scale_intrinsics(K: Array, sx: float, sy: float) -> Array:
    """Return the intrinsics [..., 3, 3] of the image resized by `sx`, `sy`."""
    return np.diag([sx, sy, 1.0]) @ K


def project(xyz: Array, K: Array, T_camera_world: Array) -> tuple[Array, Array]:
    """Project world points [N, 3] into one camera.

    Returns:
        Pixels [N, 2] and depths z [N]; pixels are meaningless where z <= 0.
    """
    camera = xyz @ T_camera_world[:3, :3].T + T_camera_world[:3, 3]
    z = camera[:, 2]
    with np.errstate(divide="ignore", invalid="ignore"):
        uv = (camera @ K.T)[:, :2] / z[:, None]
    return uv, z


def unproject(depth: Array, K: Array, T_world_camera: Array) -> Array:
    """Return the world points [H, W, 3] of a depth map [H, W]; NaN stays NaN."""
    h, w = depth.shape
    u, v = np.meshgrid(np.arange(w) + 0.5, np.arange(h) + 0.5)
    rays = np.stack([u, v, np.ones_like(u)], axis=-1) @ np.linalg.inv(K).T
    return (rays * depth[..., None]) @ T_world_camera[:3, :3].T + T_world_camera[:3, 3]


def align_sim3(source: Array, target: Array) -> tuple[float, Array, Array]:
    """Return s, R [3, 3], t [3] that best align points [N, 3]: `target ~ s R source + t`.

    Least squares in closed form: Umeyama, IEEE PAMI 13(4), 1991. For collinear points the rotation
    about their line is undetermined; with one distinct point s = 1 and R = I.
    """
    mean_source, mean_target = source.mean(axis=0), target.mean(axis=0)
    a, b = source - mean_source, target - mean_target
    variance = float(np.mean(np.sum(a**2, axis=1)))
    if variance == 0:
        return 1.0, np.eye(3), mean_target - mean_source
    U, D, Vt = np.linalg.svd(b.T @ a / len(a))
    mirror = np.array([1, 1, np.linalg.det(U @ Vt)])
    R = U @ np.diag(mirror) @ Vt
    s = float(D @ mirror) / variance
    return s, R, mean_target - s * R @ mean_source


def align_cameras(source: Array, target: Array) -> tuple[float, Array, Array]:
    """Return s, R [3, 3], t [3] that best align two worlds with the same cameras: `s R x + t`.

    The rotation comes from the orientation of the cameras, whose centers may lie on a line. `s` is
    1 if all centers are the same, and not positive if the centers contradict the orientation.

    Args:
        source: Poses [N, 4, 4], camera to world.
        target: Poses [N, 4, 4] of the same cameras in the other world.
    """
    U, _, Vt = np.linalg.svd((target[:, :3, :3] @ source[:, :3, :3].transpose(0, 2, 1)).sum(axis=0))
    R = U @ np.diag([1.0, 1.0, np.linalg.det(U @ Vt)]) @ Vt
    a, b = source[:, :3, 3], target[:, :3, 3]
    turned = (a - a.mean(axis=0)) @ R.T
    spread = float(np.sum(turned**2))
    s = float(np.sum(turned * (b - b.mean(axis=0)))) / spread if spread > 0 else 1.0
    return s, R, b.mean(axis=0) - s * R @ a.mean(axis=0)


def upright(T_world_camera: Array) -> Array:
    """Return the rotation [3, 3] that turns a world so that its y axis points down.

    Cameras are assumed to be held level, so that the x axes of all cameras [K, 4, 4] are
    horizontal. If these do not span the horizon (a camera that never rotates), the mean y axis
    decides. The horizontal direction of the first camera becomes z.
    """
    x, y = T_world_camera[:, :3, 0], T_world_camera[:, :3, 1]
    mean = y.mean(axis=0)
    # Eigenvector of the smallest leveling error; the prior breaks ties toward the mean y axis.
    _, vectors = np.linalg.eigh(x.T @ x / len(x) - 0.01 * np.outer(mean, mean))
    down = vectors[:, 0] * (1 if vectors[:, 0] @ mean >= 0 else -1)
    forward = T_world_camera[0, :3, 2] - down * (T_world_camera[0, :3, 2] @ down)
    if np.linalg.norm(forward) < 1e-3:
        forward = -(T_world_camera[0, :3, 1] - down * (T_world_camera[0, :3, 1] @ down))
    forward /= np.linalg.norm(forward)
    return np.stack([np.cross(down, forward), down, forward])


def y_up(T_world_camera: Array) -> Array:
    """Return the rotation [3, 3] by quarter turns that best turns a world so that y points up.

    It only reorders coordinates and changes their signs, so that nothing is rounded. If y points
    down, the z axis is reversed as well: what was ahead lies along -z, where most viewers look
    first.

    Args:
        T_world_camera: Poses [K, 4, 4]; without any, y is assumed to point down.
    """
    up = -upright(T_world_camera)[1] if len(T_world_camera) else np.array([0.0, -1.0, 0.0])
    axis = int(np.abs(up).argmax())
    y = np.sign(up[axis]) * np.eye(3)[axis]
    x = np.eye(3)[1 if axis == 0 else 0]
    return np.stack([x, y, np.cross(x, y)]) + 0.0  # no negative zeros
