"""Plane sweep: matching cost of a view at a set of inverse depths, with semi-global smoothing.

Matching: zero-mean normalized cross-correlation over square windows, of each neighbor warped
through a plane parallel to the image; the two best neighbors count, so that a point hidden on one
side of the path may be visible on the other (Collins 1996; Kang, Szeliski and Chai 2001).
Smoothness: semi-global matching along eight directions (Hirschmueller 2008). Depth between planes:
the parabola through the best plane and its two neighbors.
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from pipeline.contract import Array
from stages._kernels.simd import (
    LANES,
    SHORT_LANES,
    bilinear,
    full,
    gather,
    kernel,
    load,
    ramp,
    store,
    where,
)
from stages.depth._matching.rig import MARGIN, Rig

__all__ = ["SURFACE_STEP", "WORST", "enlarge", "reduced_size", "shrink", "sweep"]

RADIUS = 2
"""Radius of the matching window of 5x5 px."""
SIDE = 2 * RADIUS + 1
AREA = np.float32(SIDE**2)
FLAT = AREA * np.float32(4)
"""Variance of 2 gray levels of noise per pixel, so that flat windows do not correlate."""
LEAST_PLANES = 16
SURFACE_STEP = 0.05
"""Inverse depths of neighboring pixels that differ by less (a share) are on one surface."""
WORST = 127
"""Cost of no correlation; a perfect match costs 0."""
STEP_COST, JUMP_COST = 40, 200
"""Semi-global penalties for a change by one plane and by more, on the scale of WORST. Measured
against 12 and 60: a bowl with little texture keeps a seventh more pixels, a room loses none."""
UNREACHABLE = np.int16(4000)
"""Cost of a path through a plane that does not exist."""
PROBE_PX, PROBE_PLANES, PROBE_REACH = 80, 64, 0.7
"""Longer side of the images, maximum number of planes, and `reach` of the coarse sweep that looks
for surfaces outside the range of the sparse points."""
PROBE_NEARER, PROBE_FARTHER = 3.0, 10.0
"""Factors by which it goes beyond that range."""
PROBE_COST, PROBE_LEAD = 35, 5
"""Maximum cost of such a surface, and by how much it must be below that of any depth in the range.
Measured on six films and five real clips: with 45 and 15, as much is found, and false surfaces
widen the range more often."""
PROBE_SHARE = 0.004
"""Minimum share of the image that it covers."""


def _costs(image, others, A, b, planes, unseen=WORST) -> npt.NDArray[np.uint8]:
    """Return the mean of the two lowest costs of the `others`, [D, H, W].

    `image` [H, W] and `others` [N, H, W] are gray, float32; A [N, 3, 3] and b [N, 3] map from the
    view to the others; `planes` [D] are inverse depths. As everywhere in this file, the outermost
    pixels are repeated beyond the edges.
    """
    mean, square = (
        cv2.blur(values, (SIDE, SIDE), borderType=cv2.BORDER_REPLICATE)
        for values in (image, image * image)
    )
    windows = np.stack([mean, AREA * (square - mean * mean) + FLAT])
    cost = np.empty((len(planes), *image.shape), np.uint8)
    _correlate(image, windows, others, A, b, planes, np.float32(unseen), cost)
    return cost


@kernel()
def _correlate(image, windows, others, A, b, planes, unseen, cost):
    """Fill `cost` uint8 [D, H, W].

    `windows` [2, H, W] is the mean of each window, and its sum of squared deviations plus noise.
    """
    rows, columns = image.shape
    lowest = np.empty((2, rows, columns), np.float32)
    warped = np.empty((2, rows, columns), np.float32)
    share = 0.5 if len(others) > 1 else 0.0
    for d in range(len(planes)):
        lowest[:] = WORST
        for k in range(len(others)):
            _warp(others[k], A[k], b[k], planes[d], warped)
            _compare(image, windows, warped, unseen, lowest)
        for y in range(rows):
            for x in range(0, columns, LANES):
                low = load(lowest, 0, y, x)
                # The point may be hidden in all others.
                second = max(min(load(lowest, 1, y, x), unseen), low)
                store(low + share * (second - low) + 0.5, cost, d, y, x)


@kernel()
def _warp(other, A, b, near, out):
    """Fill `out` [2, H, W] with another view, warped through a plane, and 1 where it is inside."""
    _, rows, columns = out.shape
    ax, ay, az = A[0, 0], A[1, 0], A[2, 0]
    for y in range(rows):
        v = y + 0.5
        x0, y0, z0 = A[0, 1] * v + A[0, 2], A[1, 1] * v + A[1, 2], A[2, 1] * v + A[2, 2]
        x0, y0, z0 = x0 + near * b[0], y0 + near * b[1], z0 + near * b[2]
        u = ramp(0.5)
        for x in range(0, columns, LANES):
            qz = az * u + z0
            shrink = 1 / qz
            qx, qy = (ax * u + x0) * shrink - 0.5, (ay * u + y0) * shrink - 0.5
            store(where(qz > 1e-6, qx, -1), out, 0, y, x)
            store(qy, out, 1, y, x)
            u += LANES
        # In a loop of their own, the loads do not wait for the divisions.
        for x in range(0, columns, LANES):
            qx, qy = load(out, 0, y, x), load(out, 1, y, x)
            seen = (min(qx, qy) >= 0) & (qx <= columns - 1.001) & (qy <= rows - 1.001)
            store(where(seen, bilinear(other, qx, qy)[0], 0), out, 0, y, x)
            store(where(seen, 1, 0), out, 1, y, x)


@kernel()
def _compare(image, windows, warped, unseen, lowest):
    """Update the two lowest costs [2, H, W] with a warped view."""
    rows, columns = image.shape
    sums = np.empty((3, columns + 2 * RADIUS), np.float32)
    for y in range(rows):
        for x in range(0, columns, LANES):
            total = squares = products = full(0)
            for r in range(SIDE):
                row = min(max(y + r - RADIUS, 0), rows - 1)
                value = load(warped, 0, row, x)
                total += value
                squares += value * value
                products += value * load(image, row, x)
            store(total, sums, 0, x + RADIUS)
            store(squares, sums, 1, x + RADIUS)
            store(products, sums, 2, x + RADIUS)
        for k in range(3):
            for r in range(RADIUS):
                sums[k, r] = sums[k, RADIUS]
                sums[k, columns + RADIUS + r] = sums[k, columns + RADIUS - 1]
        for x in range(0, columns, LANES):
            total = squares = products = full(0)
            for r in range(SIDE):
                total += load(sums, 0, x + r)
                squares += load(sums, 1, x + r)
                products += load(sums, 2, x + r)
            spread = (squares - total * total * (1 / AREA) + FLAT) * load(windows, 1, y, x)
            ncc = (products - total * load(windows, 0, y, x)) / np.sqrt(spread)
            cost = where(load(warped, 1, y, x) > 0, max(WORST - WORST * ncc, 0), unseen)
            best = load(lowest, 0, y, x)
            store(min(max(cost, best), load(lowest, 1, y, x)), lowest, 1, y, x)
            store(min(cost, best), lowest, 0, y, x)


def _aggregate(cost: npt.NDArray[np.uint8], image: Array) -> npt.NDArray[np.int16]:
    """Return the sum of the path costs along eight directions, [D, H, W] as the `cost`.

    Paths that cross the rows are independent within a row, so a vector holds several of them. Those
    along the rows are found in the transposed image.
    """
    turned = _transposed(cost)
    total = np.zeros(turned.shape, np.int16)
    _add_paths(turned, cv2.transpose(image), 0, total)
    total = _transposed(total)
    _add_paths(cost, image, 1, total)
    return total


def _transposed(volume: Array) -> Array:
    """Return a volume [D, H, W] as [D, W, H]; numpy takes several times as long."""
    count, rows, columns = volume.shape
    out = np.empty((count, columns, rows), volume.dtype)
    for plane, turned in zip(volume, out, strict=True):
        cv2.transpose(plane, turned)
    return out


@kernel()
def _add_paths(cost, image, slant, total):
    """Add the costs of the paths down and up the image to `total` int16 [D, H, W].

    With a `slant` of 1, also those of the diagonal paths.
    """
    planes, rows, columns = cost.shape
    # Paths are kept for this row and the last one. They begin with 0 beside the image.
    paths = np.empty((2, 3, planes + 1, columns + 2 + SHORT_LANES), np.int16)
    floors = np.empty((2, 3, columns + 2 + SHORT_LANES), np.int16)
    jumps = np.zeros(columns + SHORT_LANES, np.int16)
    for ahead in (1, -1):
        paths[:], floors[:] = 0, 0
        paths[:, :, planes] = UNREACHABLE
        for row in range(rows):
            y, new = row if ahead > 0 else rows - 1 - row, row % 2
            here, above = image[y], image[min(max(y - ahead, 0), rows - 1)]
            for way in range(1 - slant, 2 + slant):
                start = 1 if way == 0 else 0
                _jump_costs(here[start:], above[start + way - 1 :], jumps[start:])
                before, after = paths[1 - new, way], paths[new, way]
                for x in range(0, columns, SHORT_LANES):
                    floor, jump = load(floors, 1 - new, way, x + way), load(jumps, x)
                    least = lower = full(UNREACHABLE)
                    same = load(before, 0, x + way)
                    for d in range(planes):
                        higher = load(before, d + 1, x + way)
                        path = min(min(same, min(lower, higher) + STEP_COST) - floor, jump)
                        path += load(cost, d, y, x)
                        store(path, after, d, x + 1)
                        store(load(total, d, y, x) + path, total, d, y, x)
                        least, lower, same = min(least, path), same, higher
                    store(least, floors, new, way, x + 1)
                after[:planes, columns + 1], floors[new, way, columns + 1] = 0, 0


@kernel()
def _jump_costs(here, before, out):
    """Fill `out` int16 with the penalty for a jump between pixels: less across an edge."""
    for x in range(min(len(here), len(before))):
        out[x] = max(np.int32(JUMP_COST * 8 / (8 + abs(here[x] - before[x]))), STEP_COST + 6)


@kernel()
def _pick(total, cost, planes, max_cost, out):
    """Fill `out` float32 [H, W] with the inverse depth of lowest cost; 0 above `max_cost`."""
    count, rows, columns = total.shape
    numbers = np.empty(columns, np.int16)
    for y in range(rows):
        for x in range(0, columns, SHORT_LANES):
            least, at = load(total, 0, y, x), full(np.int16(0))
            for d in range(1, count):
                some = load(total, d, y, x)
                least, at = min(some, least), where(some < least, d, at)
            store(at, numbers, x)
        for x in range(columns):
            best = numbers[x]
            near = planes[best]
            if 0 < best < count - 1:
                left, here, right = total[best - 1, y, x], total[best, y, x], total[best + 1, y, x]
                bend = left - 2 * here + right
                if bend > 0:
                    near += 0.5 * (left - right) / bend * (planes[1] - planes[0])
            out[y, x] = 0 if cost[best, y, x] > max_cost else near


def reduced_size(rows: int, columns: int, side_px: int) -> tuple[float, tuple[int, int]]:
    """Return the scale, and (columns, rows), at which the longer side is at most `side_px`."""
    scale = min(side_px / max(rows, columns), 1.0)
    return scale, (max(round(columns * scale), 8), max(round(rows * scale), 8))


def shrink(image: Array, size: tuple[int, int]) -> npt.NDArray[np.float32]:
    """Resize a gray image to (columns, rows), float32."""
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA).astype(np.float32)


def _travel_px(A, b, shape, lowest: float, highest: float, reach: float = 0.0) -> float:
    """Return the largest motion of the middle of the image over the range, among the views.

    A [N, 3, 3] and b [N, 3] map to the views; the middle extends to `reach` of the way from the
    center to the corners. The result is limited to the image's longer side.
    """
    rows, columns = shape
    sides = (1 - reach) / 2, (1 + reach) / 2
    corners = np.array([(x * columns, y * rows, 1.0) for x in sides for y in sides]).T
    ends = []
    for near in (lowest, highest):
        q = A @ corners + near * b[:, :, None]
        ends.append(q[:, :2] / np.maximum(q[:, 2:], 1e-6))
    return float(min(np.linalg.norm(ends[1] - ends[0], axis=1).max(), max(shape)))


def _range_of_surfaces(
    image, others, A, b, lowest: float, highest: float, unseen: int, mask: Array | None
) -> tuple[float, float]:
    """Return a range of inverse depths, widened to the surfaces that are found outside it.

    What is faintly textured has no sparse points, nor has what is too far to be triangulated. A
    coarse sweep over a longer range finds it in a fraction of the time. Pixels in the `mask` do not
    count; the other arguments are those of `_costs`.
    """
    rows, columns = image.shape
    _, size = reduced_size(rows, columns, PROBE_PX)
    factors = np.array([size[0] / columns, size[1] / rows, 1], np.float32)
    image, others = shrink(image, size), np.stack([shrink(other, size) for other in others])
    A, b = factors[:, None] * A / factors, factors * b
    ends = lowest / PROBE_FARTHER, highest * PROBE_NEARER
    count = np.ceil(1 + _travel_px(A, b, image.shape, *ends, PROBE_REACH))
    planes = np.linspace(*ends, int(np.clip(count, LEAST_PLANES, PROBE_PLANES)), dtype=np.float32)
    cost = _costs(image, others, A, b, planes, unseen)
    best = _aggregate(cost, image).argmin(axis=0)
    least = np.take_along_axis(cost, best[None], axis=0)[0].astype(np.int16)
    within = cost[(planes >= lowest) & (planes <= highest)].min(axis=0, initial=WORST)
    found = np.where(least <= np.minimum(within - np.int16(PROBE_LEAD), PROBE_COST), best, -1)
    if mask is not None:
        masked = shrink(mask.astype(np.float32), size)
        found[cv2.dilate(masked, np.ones((SIDE, SIDE), np.uint8)) > 0] = -1
    found = cv2.filterSpeckles(found.astype(np.int16), -1, round(PROBE_SHARE * found.size), 2)[0]
    outside = planes[found[found >= 0]]
    if len(far := outside[outside < lowest]):
        lowest = max(float(np.percentile(far, 5) - (planes[1] - planes[0])), ends[0])
    if len(near := outside[outside > highest]):
        highest = MARGIN * float(np.percentile(near, 95))
    return lowest, highest


def sweep(
    rig: Rig,
    i: int,
    neighbors: list[int],
    small: list[npt.NDArray[np.float32]],
    scale: float,
    planes: int,
    max_cost: int = WORST,
    step_px: float = 1.0,
    unseen_cost: int = WORST,
    reach: float = 0.0,
    probe: bool = False,
    mask: npt.NDArray[np.bool_] | None = None,
) -> npt.NDArray[np.float32]:
    """Return the inverse depth of view i at the size of the `small` gray images; 0 unknown.

    Args:
        rig: Cameras for images of full size.
        i: Index of the view.
        neighbors: Views to match it with.
        small: float32 [h, w] gray image of every view.
        scale: Size of the small images relative to the full ones.
        planes: Maximum number of inverse depths to try.
        max_cost: Drop pixels with a higher cost, on the scale of `WORST`.
        step_px: Image motion from one plane to the next; a parabola interpolates between them.
        unseen_cost: Cost in a neighbor whose image does not contain the point, and maximum cost
            in the second best one.
        reach: Up to which share of the way from the center to the corners `step_px` holds. When
            the camera moves ahead, the center hardly moves.
        probe: Whether to look for surfaces outside the range of the sparse points. These get
            planes in addition to `planes`. With a `max_cost`, what may be farther yet is dropped.
        mask: Where in view i no such surfaces are looked for, [H, W] at any size.
    """
    image = small[i]
    if not neighbors:
        return np.zeros(image.shape, np.float32)
    A, b = (x.astype(np.float32) for x in rig.relatives(i, neighbors, scale))
    lowest, highest = rig.inverse_depth_range(i)
    if highest <= 0:
        # Without sparse points: from nearly infinity to as near as the planes reach.
        highest = planes * step_px / max(_travel_px(A, b, image.shape, 0, 1e-6), 1e-30) * 1e-6
        lowest = highest / planes
    # Gray values centered at zero keep the sums small, and so their differences accurate.
    centered = image - np.float32(128)
    others = np.stack([small[j] for j in neighbors]) - np.float32(128)
    if probe:
        span = highest - lowest
        lowest, highest = _range_of_surfaces(
            centered, others, A, b, lowest, highest, unseen_cost, mask
        )
        planes = round(planes * (highest - lowest) / span)
    wanted = 1 + _travel_px(A, b, image.shape, lowest, highest, reach) / step_px
    count = int(np.clip(np.ceil(wanted), min(LEAST_PLANES, planes), planes))
    steps = np.linspace(lowest, highest, count, dtype=np.float32)
    cost = _costs(centered, others, A, b, steps, unseen_cost)
    out = np.empty(image.shape, np.float32)
    _pick(_aggregate(cost, image), cost, steps, max_cost, out)
    if probe and max_cost < WORST:
        # The farthest plane is also the best one for the sky.
        out[out <= steps[0]] = 0
    return out


@kernel()
def enlarge(near, size_ratio, tolerance, out):
    """Fill `out` float32 [H, W] from smaller inverse depths [h, w], keeping edges sharp.

    Linear between pixels on one surface (within `tolerance`), else the nearest pixel.
    """
    h, w = near.shape
    rows, columns = out.shape
    u = np.clip((np.arange(columns) + 0.5) * size_ratio[0] - 0.5, 0.0, w - 1.0)
    left = np.minimum(np.floor(u), w - 2).astype(np.float32)
    across = (u - left).astype(np.float32)
    beside = np.empty((2, h, columns), np.float32)
    for side in range(2):
        for y in range(h):
            for x in range(0, columns, LANES):
                store(gather(near, load(left, x) + side, full(y)), beside, side, y, x)
    for y in range(rows):
        v = min(max((y + 0.5) * size_ratio[1] - 0.5, 0.0), h - 1.0)
        y0 = min(int(v), h - 2)
        fy = v - y0
        for x in range(0, columns, LANES):
            fx = load(across, x)
            a, b = load(beside, 0, y0, x), load(beside, 1, y0, x)
            c, d = load(beside, 0, y0 + 1, x), load(beside, 1, y0 + 1, x)
            low, high = min(min(a, b), min(c, d)), max(max(a, b), max(c, d))
            top, bottom = a + fx * (b - a), c + fx * (d - c)
            nearest = where(fx > 0.5, d, c) if fy > 0.5 else where(fx > 0.5, b, a)
            smooth = (low > 0) & (high - low < tolerance * high)
            store(where(smooth, top + fy * (bottom - top), nearest), out, y, x)
