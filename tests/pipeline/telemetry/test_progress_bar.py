"""The line that the terminal shows for a stage that has ended."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from pipeline.telemetry.meter import Meter
from pipeline.telemetry.progress_bar import ProgressBars


@pytest.mark.parametrize(
    ("metric", "shown"),
    [("baseline_m", "baseline 0.287 m"), ("depth_units_per_m", "depth units per m 0.287")],
)
def test_a_unit_follows_the_number_unless_it_is_a_divisor(metric: str, shown: str) -> None:
    text = io.StringIO()
    with ProgressBars(Console(file=text)) as bars:
        bars.on_stage_end("depth/given", "made", Meter(metrics={metric: 0.287}))
    assert text.getvalue().rstrip().endswith(shown)
