"""`report.html`: the whole run on one self-contained page, without other files or network."""

from __future__ import annotations

from importlib.resources import files
from typing import ClassVar, Literal

import cv2
from pydantic import Field

from pipeline.atomic import write_text
from pipeline.contract import Artifact, Context, Options, RunSummary, Stage
from stages._kernels.textured_plane import textured_plane
from stages._pages.document import document
from stages._pages.facts import Facts, read_facts
from stages._pages.markup import Markup, tag
from stages.report._overlay import overlay
from stages.report._places import earlier_parts, other_places
from stages.report._previews import previews
from stages.report._scene import ViewerLimits, place
from stages.report._sections import failures, header, numbers, provenance, timings
from stages.report._splats import splats
from stages.report._timeline import timeline

__all__ = ["Config", "Model"]


class Config(Options):
    """Limits on the content of the page."""

    points: int = Field(
        120_000, ge=0, le=2_000_000, description="maximum number of points in the 3D viewer"
    )
    triangles: int = Field(
        80_000, ge=1, le=2_000_000, description="maximum number of triangles in the 3D viewer"
    )
    splats: int = Field(
        60_000, ge=1, le=2_000_000, description="maximum number of splats in the 3D viewer"
    )
    video_mb: float = Field(
        1.5, ge=0, le=100, description="larger preview videos are linked, not embedded, MB"
    )
    held_out: int = Field(
        4, ge=1, le=100, description="maximum number of held-out views beside their splats"
    )


class Model(Stage[Config]):
    """Builds the page from the manifest and the files of the run folder."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the point renderer on a small scene."""
        from stages._rendering.point_renderer import render

        views, points = textured_plane()
        render(
            points.xyz,
            points.rgb,
            points.normals,
            K=views.intrinsics[0],
            T_world_camera=views.T_world_camera[0],
            size=(views.images.shape[2], views.images.shape[1]),
            point_size=points.voxel_size,
        )

    def open(self, context: Context) -> None:
        """Set the number of threads."""
        super().open(context)
        cv2.setNumThreads(context.threads)

    def process(self, run: RunSummary) -> None:
        """Write `report.html`."""
        folder = self.context.folder
        assert folder is not None, "the report is opened with a run folder"
        facts = read_facts(folder, run.manifest)
        write_text(folder / "report.html", self._page(facts))
        self.context.report(Artifact(path="report.html", kind="report"))

    def _page(self, facts: Facts) -> str:
        most = ViewerLimits(self.config.points, self.config.triangles, self.config.splats)
        figures, data = place(facts, most, self.context.seed, self.context.threads)
        video_bytes = int(self.config.video_mb * 1e6)
        # Without a 3D scene, the timeline comes first.
        sections = [
            failures(facts),
            *figures[:1],
            splats(facts, video_bytes, self.config.held_out),
            other_places(facts.folder),
            earlier_parts(facts.folder),
            timeline(facts),
            previews(facts, video_bytes),
            overlay(facts),
            tag("div", _section("The path", figures[1:]), numbers(facts), class_="twin"),
            timings(facts),
            provenance(facts),
        ]
        scripts = [_asset("page.js"), *([_asset("viewer.js")] if data else [])]
        return document(
            facts.title,
            [tag("div", header(facts), tag("main", sections), class_="page"), data],
            style=_asset("page.css"),
            scripts=scripts,
            # The viewer sorts splats in a worker.
            workers=bool(data),
        )


def _section(title: str, figures: list[Markup]) -> Markup | None:
    return tag("section", tag("h2", title), figures, id="path") if figures else None


def _asset(name: str) -> str:
    return (files("stages.report") / name).read_text(encoding="utf-8")
