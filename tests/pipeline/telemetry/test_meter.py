"""Meters as snapshots and the ledger hold them."""

from __future__ import annotations

import subprocess
import sys
from itertools import pairwise

import numpy as np

from pipeline.contract import Loss, Metric, Warn
from pipeline.telemetry.meter import MOST_LOSSES, MOST_POINTS, Meter, meter_from_dict, meter_to_dict


def test_a_meter_of_before_the_new_spelling_is_read() -> None:
    meter = Meter(items=3, losses=[Loss(what="a", why="b")], artifacts={"a.txt": "text"})
    saved = meter_to_dict(meter)
    assert meter_from_dict(saved) == meter
    saved["artefacts"] = saved.pop("artifacts")
    assert meter_from_dict(saved) == meter


def test_a_curve_of_days_has_both_ends_and_a_bounded_number_of_points() -> None:
    meter = Meter()
    meter.take(Metric(name="psnr_db", value=30))
    for n in range(20 * MOST_POINTS + 1):
        meter.take(Metric(name="psnr_db", value=2 * n, at_s=n))
        meter.forget_reports()
    (curve,) = meter.curves.values()
    assert MOST_POINTS / 2 < len(curve) <= MOST_POINTS
    assert (curve[0], curve[-1]) == ([0, 0], [20 * MOST_POINTS, 40 * MOST_POINTS])
    assert curve == sorted(curve)
    assert max(b[0] - a[0] for a, b in pairwise(curve)) < curve[-1][0] / 50
    assert meter.metrics == {}
    assert meter_from_dict(meter_to_dict(meter)) == meter


def test_the_peak_of_memory_is_not_that_of_the_process_that_started_this_one() -> None:
    ours = np.ones(300 << 20, np.uint8)
    program = "from pipeline.telemetry import peak_memory_bytes; print(peak_memory_bytes())"
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert 10 << 20 < int(run.stdout) < ours.nbytes


def test_only_lasting_warnings_stay_for_the_next_state_of_a_place() -> None:
    meter = Meter()
    for _ in range(2):
        meter.take(Warn(text="of this state"))
        meter.take(Warn(text="of all", lasting=True))
        meter = meter_from_dict(meter_to_dict(meter))
        meter.forget_reports()
    assert meter.warnings == ["of all"]


def test_endless_losses_are_counted_instead_of_listed() -> None:
    meter = Meter()
    for number in range(MOST_LOSSES + 50):
        meter.take(Loss(what=f"clip {number}", why="a bug"))
    assert len(meter.losses) == MOST_LOSSES + 1
    assert meter.losses[-1].what == f"50 more, up to clip {MOST_LOSSES + 49}"
