"""The reconstructed place: a 3D viewer, its still picture, and the camera path from above."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from pipeline.contract.places import JOINED, absences, earlier_places, further_places
from pipeline.errors import UsageError, later
from stages._formats.ply_reader import Surface, read_ply
from stages._pages.facts import Facts
from stages._pages.formatting import amount, plural
from stages._pages.markup import Markup, data_uri, embedded_json, tag
from stages._rendering.overview import FIELD_OF_VIEW, Overview, frusta, overview, upright
from stages._rendering.scene import Cameras, Scene, read_scene, times_elsewhere
from stages._rendering.splat_renderer import SplatRenderer
from stages._rendering.splat_scene import SPLATS, SplatScene, read_splat_scene
from stages.report._images import jpeg_uri
from stages.report._layers import (
    camera_data,
    mesh_data,
    numbers,
    point_data,
    simplified,
    splat_data,
    thinned_splats,
)
from stages.report._objects import object_data
from stages.report._places import described

__all__ = ["ViewerLimits", "place"]

render = later("stages._rendering.point_renderer")
"""Compiled module, imported on first use: every command describes the report, few create one."""

STILL_SIZE = (1280, 720)
MAP_PX = 720

HINT = (
    "drag to look around · W A S D to walk · two fingers or right button to move · "
    "click, then wheel to go nearer"
)


@dataclass(frozen=True)
class ViewerLimits:
    """Maximum numbers of what the viewer shows."""

    points: int
    triangles: int
    splats: int


def place(
    facts: Facts, most: ViewerLimits, seed: int, threads: int
) -> tuple[list[Markup], list[Markup]]:
    """Return the sections (viewer and map), and the data of the viewer."""
    try:
        scene = read_scene(facts.folder)
    except UsageError:
        return [], []
    xyz = np.empty((0, 3), np.float32) if scene.surface is None else scene.surface.xyz
    view = overview(xyz, scene.cameras)
    splats, mesh = _splats(facts), _mesh(facts)
    notes: list[str] = []
    layers: dict[str, list[Markup]] = {}
    if splats is not None:
        count = len(splats.splats.means)
        splats = replace(splats, splats=thinned_splats(splats.splats, most.splats))
        notes += _thinned(len(splats.splats.means), count, "splat", SPLATS)
        layers["splats"] = splat_data(splats.splats)
    if scene.surface is not None:
        cloud = _sampled(scene.surface, view, most.points, seed)
        notes += _thinned(len(cloud.xyz), len(xyz), "point", "points.ply")
        layers |= {"points": point_data(cloud)} if len(cloud.xyz) else {}
    if mesh is not None:
        simple = simplified(mesh, most.triangles)
        notes += _thinned(_triangles(simple), _triangles(mesh), "triangle", "mesh.ply")
        layers["mesh"] = mesh_data(simple)
    objects = object_data(facts.folder)
    if objects:
        layers["objects"] = []
    if scene.cameras is not None:
        layers |= {"cameras": [], "path": []}
    data = _scene_data(facts, scene, view, splats, min(most.points, len(xyz))) | objects
    still = _still(scene, view, splats, threads)
    sections = [_viewer(scene, still, list(layers), notes, data, part=_part(facts.folder))]
    if scene.cameras is not None and len(scene.cameras.centers) > 1:
        sections.append(_map(facts, scene, scene.cameras))
    return sections, [embedded_json("scene", data), *(m for made in layers.values() for m in made)]


def _part(folder: Path) -> str:
    """Return which part of the video the run folder itself shows; empty if there is no other."""
    if (folder / JOINED).is_dir():
        return "The last stretch of a long way"
    if further_places(folder):
        return "The largest place"
    return "One of several places" if earlier_places(folder) else ""


def _thinned(kept: int, count: int, noun: str, file: str) -> list[str]:
    """Return a note on what is left out, if anything is."""
    return [f"{amount(kept)} of {plural(count, noun)} ({file} has all)"] if kept < count else []


def _triangles(mesh: Surface) -> int:
    return 0 if mesh.triangles is None else len(mesh.triangles)


def _scene_data(
    facts: Facts, scene: Scene, view: Overview, splats: SplatScene | None, points: int
) -> dict[str, Any]:
    """Return the first view and the cameras, for the viewer's script."""
    data: dict[str, Any] = {
        "center": numbers(view.center),
        "eye": numbers(view.eye),
        "up": numbers(view.up),
        "radius": view.radius,
        "first_half": float(np.tan(FIELD_OF_VIEW / 2)),
        "point_size": render.point_size(np.empty((points, 3)), view.radius),
        "cameras": [],
    }
    if splats is not None:
        # Splats look best from among the cameras, not from outside.
        data |= {
            "center": numbers(splats.focus),
            "eye": numbers(splats.eye),
            "first_half": STILL_SIZE[1] / 2 / float(splats.intrinsics(*STILL_SIZE)[1, 1]),
            "antialiased": splats.splats.antialiased,
        }
    if scene.cameras is not None:
        data |= camera_data(facts.folder, scene.cameras)
        times_s = scene.cameras.time_s.round(3)
        away = np.flatnonzero(_absences(facts, scene.cameras))
        data["absences"] = [times_s[[k, k + 1]].tolist() for k in away]
        data["frusta"] = numbers(frusta(scene.cameras, view.radius * 0.04))
    return data


def _absences(facts: Facts, cameras: Cameras) -> npt.NDArray[np.bool_]:
    return absences(cameras.time_s, times_elsewhere(facts.folder, facts.folder))


def _splats(facts: Facts) -> SplatScene | None:
    if not (facts.folder / SPLATS).is_file():
        return None
    try:
        return read_splat_scene(facts.folder, lambda _: None)
    except UsageError:
        return None


def _mesh(facts: Facts) -> Surface | None:
    if not (facts.folder / "mesh.ply").is_file():
        return None
    try:
        mesh = read_ply(facts.folder / "mesh.ply")
    except UsageError:
        return None
    return mesh if _triangles(mesh) else None


def _sampled(surface: Surface, view: Overview, most: int, seed: int) -> Surface:
    """Return at most `most` of the vertices, as a cloud, without distant outliers."""
    rows = np.flatnonzero(np.linalg.norm(surface.xyz - view.center, axis=1) < 8 * view.radius)
    if len(rows) > most:
        rows = np.sort(np.random.default_rng(seed).choice(rows, most, replace=False))
    normals = None if surface.normals is None else surface.normals[rows]
    return Surface(surface.xyz[rows], surface.rgb[rows], normals, None)


def _still(scene: Scene, view: Overview, splats: SplatScene | None, threads: int) -> str:
    """Render what the viewer shows first."""
    if splats is None:
        return jpeg_uri(render.render_scene(scene, view, STILL_SIZE), 84)
    with SplatRenderer(splats.splats, STILL_SIZE, depth=False, threads=threads) as renderer:
        return jpeg_uri(renderer.render(splats.intrinsics(*STILL_SIZE), splats.pose), 84)


def _viewer(
    scene: Scene,
    still: str,
    layers: list[str],
    notes: list[str],
    data: dict[str, Any],
    *,
    part: str,
) -> Markup:
    count = 0 if scene.surface is None else len(scene.surface.xyz)
    cameras = 0 if scene.cameras is None else len(scene.cameras.centers)
    said = f"The place as {plural(count, 'point')} with {plural(cameras, 'camera')} along the path"
    times = data.get("times", [0.0])
    moves = len(times) > 1
    # Splats, points and mesh lie in the same places: the first of them is shown.
    on = {layers[0], "objects", "cameras", "path"} if layers else set()
    switches = [
        tag(
            "button",
            name.capitalize(),
            type="button",
            data_layer=name,
            aria_pressed=_flag(name in on),
        )
        for name in layers
    ]
    moment = tag(
        "input", type="range", id="view-moment", min=times[0], max=times[-1], value=times[0],
        step="any", aria_label="Moment on the camera's path", hidden=not moves,
    )  # fmt: skip
    photo = tag(
        "div",
        tag("p", role="status"),
        tag("button", "Previous", type="button", class_="previous"),
        tag("button", "Next", type="button", class_="next"),
        tag("button", "Close", type="button", class_="close"),
        id="photo",
        hidden=True,
    )
    fly = tag(
        "button",
        "Fly the path",
        type="button",
        id="view-fly",
        aria_pressed="false",
        hidden=not moves,
    )
    return tag(
        "section",
        tag("h2", part or "The place"),
        tag("p", described(scene), class_="quiet") if part else None,
        tag(
            "figure",
            tag("img", src=still, alt=said, width=STILL_SIZE[0], height=STILL_SIZE[1]),
            tag("canvas", tabindex="0", role="application", aria_label=f"{said}. {HINT}"),
            tag("div", switches, class_="buttons layers", role="group", aria_label="Layers"),
            tag(
                "div",
                tag("button", "Reset", type="button", id="view-reset"),
                fly,
                tag("button", "Picture", type="button", id="view-picture", hidden=cameras == 0),
                tag("button", "Add keyframe", type="button", id="view-keyframe"),
                tag("button", "Save path", type="button", id="view-save", hidden=True),
                moment,
                class_="buttons views",
                role="group",
                aria_label="View",
            ),
            photo,
            class_="viewer",
            id="viewer",
        ),
        tag("p", HINT, class_="quiet hint"),
        tag("p", f"Shown are {', '.join(notes)}.", class_="quiet") if notes else None,
        id="place",
    )


def _flag(value: bool) -> str:
    return "true" if value else "false"


def _map(facts: Facts, scene: Scene, cameras: Cameras) -> Markup:
    """Draw the path from above; north is the first camera's viewing direction."""
    up = upright(cameras)
    first = cameras.T_world_camera[0, :3, 2]
    north = first - up * (first @ up)
    if np.linalg.norm(north) < 0.1:
        north = cameras.T_world_camera[0, :3, 1] * -1
        north = north - up * (north @ up)
    north /= np.linalg.norm(north)
    axes = np.stack([np.cross(north, up), -north], axis=1)
    path = cameras.centers @ axes
    ground = path
    if scene.surface is not None and len(scene.surface.xyz) > 100:
        ground = np.concatenate([path, scene.surface.xyz[::20] @ axes])
    low, high = np.percentile(ground, [1, 99], axis=0)
    low, high = np.minimum(low, path.min(axis=0)), np.maximum(high, path.max(axis=0))
    # Avoid a sliver for a long narrow path: the short side is at least half the long one.
    extent = float(max((high - low).max(), 1e-9))
    middle = (low + high) / 2
    half = np.maximum((high - low) / 2, extent * 0.28) + 0.06 * extent
    scale = MAP_PX / (2 * half[0])
    height = round(2 * half[1] * scale)

    def to_px(points: npt.NDArray[Any]) -> npt.NDArray[np.float64]:
        return (points - middle + half) * scale

    layers: list[Markup] = []
    if scene.surface is not None:
        heights = scene.surface.xyz @ up
        ceiling = float((cameras.centers @ up).max())
        shown = heights < ceiling + 0.05 * extent
        uv = to_px(scene.surface.xyz[shown] @ axes)
        dot = max(1.2, 0.5 * scale * render.point_size(scene.surface.xyz, extent / 2))
        layers.append(
            tag(
                "image",
                href=_ground(uv, heights[shown], scene.surface.rgb[shown], (MAP_PX, height), dot),
                width=MAP_PX,
                height=height,
            )
        )
    layers += _path(to_px(path), cameras, axes)
    unit = _unit_of(facts)
    layers.append(_scale_bar(scale, height, unit))
    steps = np.linalg.norm(np.diff(cameras.centers, axis=0), axis=1)
    length = float(steps[~_absences(facts, cameras)].sum())
    return tag(
        "figure",
        tag(
            "svg",
            layers,
            viewBox=f"0 0 {MAP_PX} {height}",
            role="img",
            aria_label=f"The camera's path from above, {amount(length)} {unit} long",
        ),
        tag(
            "figcaption",
            f"The camera's path from above: {amount(length)} {unit} long, "
            f"{plural(len(path), 'view')}. Up is where the first view looked.",
        ),
        class_="card map",
    )


def _ground(
    uv: npt.NDArray[Any],
    heights: npt.NDArray[Any],
    rgb: npt.NDArray[np.uint8],
    size: tuple[int, int],
    dot_px: float,
) -> str:
    depth = np.full(size[::-1], np.inf, dtype=np.float32)
    index = np.full(size[::-1], -1, dtype=np.int32)
    # Seen from above, the highest point is nearest; depths must be above 0.
    z = (heights.max(initial=0) - heights + 1).astype(np.float32)
    radius = np.full(len(z), min(dot_px, 4), np.float32)
    render.splat(np.ascontiguousarray(uv, dtype=np.float32), z, radius, depth, index)
    picture = np.zeros((*size[::-1], 4), dtype=np.uint8)
    seen = index >= 0
    picture[seen, :3] = rgb[index[seen]][:, ::-1]
    picture[seen, 3] = 235
    data = cv2.imencode(".webp", picture, [cv2.IMWRITE_WEBP_QUALITY, 80])[1]
    return data_uri("image/webp", data.tobytes())


def _path(px: npt.NDArray[np.float64], cameras: Cameras, axes: npt.NDArray[Any]) -> list[Markup]:
    chosen = np.arange(0, len(px), max(1, -(-len(px) // 28)))
    ahead = cameras.T_world_camera[chosen, :3, 2] @ axes
    side = cameras.T_world_camera[chosen, :3, 0] @ axes
    wedges = []
    for at, forward, right in zip(px[chosen], ahead, side, strict=True):
        left, far = at + 20 * forward - 11 * right, at + 20 * forward + 11 * right
        points = f"{at[0]:.1f},{at[1]:.1f} {left[0]:.1f},{left[1]:.1f} {far[0]:.1f},{far[1]:.1f}"
        wedges.append(tag("polygon", points=points, class_="wedge"))
    line = " ".join(f"{x:.1f},{y:.1f}" for x, y in px)
    return [
        *wedges,
        tag("polyline", points=line, class_="path-edge"),
        tag("polyline", points=line, class_="path"),
        tag("circle", cx=f"{px[0, 0]:.1f}", cy=f"{px[0, 1]:.1f}", r=7, class_="start"),
        tag("circle", cx=f"{px[-1, 0]:.1f}", cy=f"{px[-1, 1]:.1f}", r=7, class_="end"),
    ]


def _scale_bar(scale: float, height: int, unit: str) -> Markup:
    target = 110 / scale
    power = 10.0 ** np.floor(np.log10(target))
    length = max(p for p in (power, 2 * power, 5 * power) if p <= target * 1.0001)
    width = length * scale
    y = height - 18
    return tag(
        "g",
        tag("rect", x=10, y=y - 26, width=f"{width + 22:.0f}", height=36, rx=7, class_="plate"),
        tag("path", d=f"M20 {y - 6}v6h{width:.1f}v-6", class_="bar"),
        tag("text", f"{length:g} {unit}", x=f"{20 + width / 2:.1f}", y=y - 9),
        class_="scale",
    )


def _unit_of(facts: Facts) -> str:
    """Return `m` if the trajectory is marked as metric, else `units`."""
    with (facts.folder / "trajectory.tum").open(encoding="utf-8", errors="replace") as file:
        # Runs before version 0.2 use the British spelling.
        return "m" if re.search("unit met(er|re)", file.readline(200)) else "units"
