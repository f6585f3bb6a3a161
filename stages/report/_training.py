"""How the splats improved: PSNR over the time of their training."""

from __future__ import annotations

import math

from stages._pages.facts import Facts
from stages._pages.formatting import amount, clock
from stages._pages.markup import Markup, tag

__all__ = ["training"]

Curve = list[tuple[float, float]]

CURVES = {"growing_psnr_db": "while the camera ran", "held_out_psnr_db": "after it had stopped"}
"""Names of the curves in the manifest, in order of time."""

TIME_STEPS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 86400)
PSNR_STEPS_DB = (0.5, 1, 2, 5, 10, 20, 50)


def training(facts: Facts) -> Markup | None:
    """Return the figure, or None if the quality was not measured at least twice."""
    curves = {name: facts.curves.get(name, []) for name in CURVES}
    growing, final = curves.values()
    if growing and final and final[0][0] < growing[-1][0]:
        # The final training restarted from scratch, as it does with several places.
        curves["growing_psnr_db"] = []
    points = [point for curve in curves.values() for point in curve]
    if len(points) < 2:
        return None
    end_s = max(time_s for time_s, _ in points) or 1.0
    values = [value for _, value in points]
    step = _step(PSNR_STEPS_DB, max(values) - min(values), 4)
    low = step * math.floor(min(values) / step)
    high = step * max(math.ceil(max(values) / step), low / step + 1)

    def at(point: tuple[float, float]) -> str:
        return f"{100 * point[0] / end_s:.2f},{100 * (high - point[1]) / (high - low):.2f}"

    lines, previous = [], []
    for name, curve in curves.items():
        # The second one continues where the first one ends.
        drawn = " ".join(map(at, [*previous[-1:], *curve]))
        lines.append(_line(drawn, "line" if name == "held_out_psnr_db" else "line early"))
        previous = curve
    levels = [low + n * step for n in range(round((high - low) / step) + 1)]
    heights = [100 * (high - level) / (high - low) for level in levels]
    grid = [tag("path", d=f"M0 {y:.2f}H100", vector_effect="non-scaling-stroke") for y in heights]
    spacing = _step(TIME_STEPS_S, end_s, 5)
    times = [n * spacing for n in range(int(0.94 * end_s / spacing) + 1)]
    first, last = points[0], points[-1]
    said = f"from {first[1]:.1f} dB after {clock(first[0])} to {last[1]:.1f} dB at {clock(last[0])}"
    plot = tag(
        "svg",
        tag("g", grid, class_="grid"),
        lines,
        viewBox="0 0 100 100",
        preserveAspectRatio="none",
        role="img",
        aria_label=f"PSNR of held-out views, {said}",
    )
    labels = [
        tag("span", f"{amount(level)} dB", style=f"top:{y:.2f}%")
        for level, y in zip(levels, heights, strict=True)
    ]
    marks = [tag("span", clock(t), style=f"left:{100 * t / end_s:.2f}%") for t in times]
    both = all(curves.values())
    legend = [tag("span", text, class_=name) for name, text in CURVES.items()] if both else []
    return tag(
        "figure",
        tag("div", plot, tag("div", labels, class_="levels"), class_="plot"),
        tag("div", marks, class_="axis", aria_hidden="true"),
        tag("figcaption", "PSNR of held-out views over the training time", legend),
        class_="card training",
    )


def _line(points: str, kind: str) -> Markup:
    return tag("polyline", points=points, class_=kind, vector_effect="non-scaling-stroke")


def _step(steps: tuple[float, ...], extent: float, most: int) -> float:
    """Return the smallest step that divides an extent into at most so many parts."""
    return next((step for step in steps if extent / step <= most), max(steps[-1], extent / most))
