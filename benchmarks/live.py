"""A place that grows while the camera runs: what reaches the run folder, when, and how good it is.

    python -m benchmarks.live [--only NAME ...] [--seconds N] [-- OPTION ...]
    python -m benchmarks.live cuts [--only NAME ...] [-- OPTION ...]
    python -m benchmarks.live loop [--minutes 10] [-- OPTION ...]

Options after `--` are those of `reel3d watch`, such as `splat.model=none`. The films of other
cameras (`live_films.VARIED`) only run if `--only` names them.

The films of `tests/support/scenes/live.py` (640x360, 30 fps, H.264) are served over RTSP by a
process of their own, after the camera has rested for 8 s. `reel3d watch` follows each with preset
live, and its run folder is read as it changes. A row a film:

- frames dropped (bar: 1 %); CPU ms a frame of each process while the camera moves;
- keyframes that had a pose while the camera ran (bar: 95 %); trajectory error as a percentage of
  the path when the film ends and after the last refinement (bar: .15, closed loops .05);
- how long after it was seen twice, at an angle of 2 degrees, a point of the surface is in
  `points.ply`: median, 95th percentile, and the share within the bar of 3 s;
- surfaces (faces of things, in tiles of at most 1 m) of which half was in `points.ply` within 3 s
  after half was seen twice, later, and never; and those that `reel3d run` on the file lacks;
- the longest time from the frame of a keyframe until its surface was added to `points.ply`;
- F-score at 5 cm of the cloud when the film ends, of the last one, and of `reel3d run` on the file;
- how long after a covered lens is free again the camera is back in the same world (bar: 2 s);
- places, and the PSNR of the splats on held-out views;
- the CPU time of a sum that is always the same: delays are those of a machine of this speed.

`cuts` tells whether surface is late for lack of time. Of what was first seen twice 3 to 5 s before
a moment and is in the last live cloud, it prints the share in the cloud at that moment, and in that
of `reel3d run` on the film up to there, which takes all the time it needs.

`loop` plays one film to and fro, and prints the memory of each process, its slope in the second
half (bar: 1 MB an hour in all), the places, and what became of the frames. Memory varies by tens of
MB within seconds, so the slope is also given for the median of each minute.

Films, runs and results are kept in a folder; an interrupted benchmark continues. To measure the
same code again, delete `live.jsonl` there.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from benchmarks.continued import code_version, measured
from benchmarks.live_films import FOLDER, VARIED, Filmed, filmed, to_and_fro
from benchmarks.live_run import CLOUD, TRAJECTORY, State, Usage, Watched, watched
from benchmarks.live_score import (
    GRACE_S,
    Trajectory,
    clouds,
    delays,
    f_score,
    found_again_s,
    growing,
    keyframe_delays,
    metrics,
    present,
    surface_delays,
    tracked,
)
from pipeline.contract import Array
from tests.support.paths import ROOT
from tests.support.scenes.live import FILMS

HEADS = [
    "film",
    "dropped",
    "CPU ms a frame",
    "tracked",
    "error %: live, end",
    "in the cloud after s: median, 95 %",
    "within 3 s",
    "surfaces: in time, late, never",
    "not in the file's: all, of those never",
    "slowest keyframe s",
    "F: live, end, file",
    "found again s",
    "places",
    "PSNR dB",
    "exit code, s after the film",
    "machine ms",
]
LAST_S = 0.8
"""Left out of each film, so that the camera does not connect again."""
CUT_S, LEAST_DUE = 5.0, 1000
"""Time between two cuts, and the number of points from which one is measured."""
STILL = 240
"""Frames for which the camera rests first: starting the command takes seconds."""


@dataclass(frozen=True, kw_only=True)
class Case:
    """A film, and how it is followed."""

    name: str
    kind: str
    """Time limit and options."""


@dataclass(frozen=True, kw_only=True)
class Result:
    """What a run showed."""

    name: str
    kind: str
    dropped_share: float
    cpu_ms: dict[str, float]
    tracked_share: float
    live_error_percent: float
    error_percent: float
    delay_s: tuple[float, float]
    in_time_share: float
    surfaces: tuple[int, int, int]
    """Numbers of those in time, late and missing."""
    not_in_file: tuple[int, int]
    """Numbers of surfaces that the cloud of the file lacks, and that both clouds lack."""
    slowest_s: float
    live_f: float
    f: float
    file_f: float
    found_again_s: float
    places: int
    psnr_db: float
    code: int
    rest_s: float
    """From the end of the film to the end of the command."""
    sum_ms: float
    """See `Usage`; median while the camera moved."""

    def row(self) -> str:
        """Return the row of the table."""
        cpu = ", ".join(f"{name} {ms:.0f}" for name, ms in self.cpu_ms.items())
        cells = [self.name, f"{100 * self.dropped_share:.1f} %"]
        cells += [f"{sum(self.cpu_ms.values()):.0f} ({cpu})", f"{100 * self.tracked_share:.0f} %"]
        cells += [f"{self.live_error_percent:.3f}, {self.error_percent:.4f}"]
        cells += ["{:.1f}, {:.1f}".format(*self.delay_s), f"{100 * self.in_time_share:.0f} %"]
        cells += ["{}, {}, {}".format(*self.surfaces), "{}, {}".format(*self.not_in_file)]
        cells += [f"{self.slowest_s:.1f}"]
        cells += [
            f"{self.live_f:.3f}, {self.f:.3f}, {self.file_f:.3f}",
            f"{self.found_again_s:.1f}",
        ]
        cells += [f"{self.places}", f"{self.psnr_db:.1f}", f"{self.code}, {self.rest_s:.0f}"]
        cells += [f"{self.sum_ms:.1f}"]
        return "| " + " | ".join(cells).replace("nan", "-") + " |"


def result_of(case: Case, folder: Path, seconds: float, words: list[str]) -> Result:
    """Follow a film and read what became of it."""
    film = filmed(case.name, folder)
    seconds = min(seconds, float(film.pts_s[-1]) - LAST_S)
    cloud = file_cloud(film, folder, seconds)
    on_file = f_score(film, cloud, seconds) if len(cloud) else 0.0
    film, seconds = film.after_rest(STILL), seconds + STILL / 30
    run = watched(film.path, folder / "runs" / case.name, seconds, *film.words, *words, still=STILL)
    frames = pq.read_table(run.folder / "frames.parquet")
    film = film.as_received(frames["index"].to_numpy(), frames["pts_s"].to_numpy())
    decoded, trajectories = metrics(run, "decode"), run.states[TRAJECTORY]
    live_clouds = clouds(run, film, growing(run.states[CLOUD], run))
    late_s = delays(film, live_clouds, seconds)
    solids = FILMS[VARIED.get(case.name, case.name)](640).scene.solids
    surface_s = surface_delays(film, solids, live_clouds, seconds)
    in_time, missing = int(np.sum(surface_s <= GRACE_S)), int(np.isinf(surface_s).sum())
    lacks = np.isinf(surface_delays(film, solids, [(0.0, cloud)], seconds))
    last = clouds(run, film, run.states[CLOUD][-1:])

    def error(states: list[State]) -> float:
        return Trajectory(states[-1].path, film).error_percent if states else np.nan

    return Result(
        name=case.name,
        kind=case.kind,
        dropped_share=decoded["dropped_share"],
        cpu_ms=cpu_ms(run, film.still_s),
        tracked_share=tracked(run, film),
        live_error_percent=error(growing(trajectories, run)),
        error_percent=error(trajectories),
        delay_s=tuple(np.percentile(late_s, [50, 95])) if len(late_s) else (np.nan, np.nan),
        in_time_share=float(np.mean(late_s <= GRACE_S)) if len(late_s) else np.nan,
        surfaces=(in_time, len(surface_s) - in_time - missing, missing),
        not_in_file=(int(lacks.sum()), int(np.isinf(surface_s[lacks]).sum())),
        slowest_s=float(keyframe_delays(run, film).max(initial=0)),
        live_f=f_score(film, live_clouds[-1][1], seconds) if live_clouds else 0.0,
        f=f_score(film, last[-1][1], seconds) if last else 0.0,
        file_f=on_file,
        found_again_s=found_again_s(run, film),
        places=places(run),
        psnr_db=metrics(run, "splat").get("held_out_psnr_db", np.nan),
        code=run.code,
        rest_s=run.usage[-1].at_s - seconds,
        sum_ms=float(np.median([one.sum_ms for one in live(run, film.still_s)])),
    )


def cpu_ms(run: Watched, start_s: float) -> dict[str, float]:
    """Return the CPU time a frame of each process, from some time to the end of the film."""
    first, *_, last = live(run, start_s)
    frames = 30 * (last.at_s - first.at_s)
    return {
        name: 1000 * (cpu_s - first.cpu_s.get(name, 0.0)) / frames
        for name, cpu_s in last.cpu_s.items()
    }


def live(run: Watched, start_s: float) -> list[Usage]:
    """Return what was measured from some time to the end of the film."""
    return [usage for usage in run.usage if start_s <= usage.at_s <= run.seconds]


def places(run: Watched) -> int:
    """Return the number of places in the run folder."""
    further = [folder for folder in run.folder.glob("places/*") if folder.is_dir()]
    return (run.folder / TRAJECTORY).exists() + len(further)


def file_cloud(film: Filmed, folder: Path, seconds: float) -> Array:
    """Return the cloud [N, 3] of `reel3d run` on the start of a film, which is run once."""
    out = folder / "files" / code_version() / f"{film.name}-{seconds:g}"
    if not (out / "manifest.json").exists():
        # The command refuses the folder of a run that was interrupted.
        shutil.rmtree(out, ignore_errors=True)
        command = [sys.executable, "-m", "pipeline.cli", "run", str(film.path), "--out", str(out)]
        words = ["--quiet", f"decode.end_s={seconds:g}", "splat.model=none", "report.model=none"]
        subprocess.run([*command, *film.words, *words], cwd=ROOT, stdout=subprocess.DEVNULL)
    if not (out / "manifest.json").exists():
        raise RuntimeError(f"reel3d run did not finish {out}")
    if not (out / CLOUD).exists():
        return np.zeros((0, 3))
    states = {name: [State(0.0, out / name)] for name in (TRAJECTORY, CLOUD)}
    run = Watched(out, seconds, 0, states=states)
    return clouds(run, film, states[CLOUD])[0][1]


def films(options: argparse.Namespace) -> int:
    """Print a row a film; return the number of those that could not be measured."""
    print("| " + " | ".join(HEADS) + " |\n" + "|---" * len(HEADS) + "|", flush=True)
    kind = " ".join([f"{options.seconds:g} s", *options.words])
    failed = 0
    for name in options.only or FILMS:
        case = Case(name=name, kind=kind)
        try:
            results = measured(
                options.folder / "live.jsonl",
                Result,
                [case],
                lambda case: result_of(case, options.folder, options.seconds, options.words),
            )
        except (RuntimeError, ValueError, OSError, LookupError) as error:
            print(f"| {name} | not measured: {error!r} |", flush=True)
            failed += 1
            continue
        print(next(r.row() for r in results if (r.name, r.kind) == (name, kind)), flush=True)
    return failed


def cuts(options: argparse.Namespace) -> None:
    """Print how much of what is due is in the live cloud, and in that of the file so far."""
    print("| film | cut at s | points due | live | file |\n|---|---|---|---|---|")
    for name in options.only or FILMS:
        film = filmed(name, options.folder)
        rested, seconds = film.after_rest(STILL), float(film.pts_s[-1]) - LAST_S
        out, rest_s = options.folder / "runs" / name, rested.still_s
        run = watched(film.path, out, seconds + rest_s, *film.words, *options.words, still=STILL)
        frames = pq.read_table(run.folder / "frames.parquet")
        rested = rested.as_received(frames["index"].to_numpy(), frames["pts_s"].to_numpy())
        states = clouds(run, rested, growing(run.states[CLOUD], run))
        for cut_s in np.arange(CUT_S, seconds, CUT_S).tolist():
            age_s = cut_s - film.twice_s
            due = film.surface[(age_s >= GRACE_S) & (age_s <= CUT_S)]
            due = due[present(due, states[-1][1])]
            if len(due) < LEAST_DUE:
                continue
            then = [xyz for at_s, xyz in states if at_s <= cut_s + rest_s][-1]
            shares = (
                present(due, xyz).mean() for xyz in (then, file_cloud(film, options.folder, cut_s))
            )
            cells = [name, f"{cut_s:g}", f"{len(due)}", *(f"{100 * one:.1f} %" for one in shares)]
            print("| " + " | ".join(cells) + " |", flush=True)


def loop(options: argparse.Namespace) -> None:
    """Follow a film without an end, and print what stays and what grows."""
    film, seconds = to_and_fro("arc", options.folder), 60 * options.minutes
    out = options.folder / "runs" / film.stem
    run = watched(film, out, seconds, *options.words, files=(), every_s=1.0, loop=True)
    live = [usage for usage in run.usage if usage.at_s <= seconds]
    print("| process | MB in each quarter | MB an hour in the second half | of minute medians |")
    print("|---|---|---|---|")
    at_s = np.array([usage.at_s for usage in live])
    late = at_s >= seconds / 2
    for name in [*live[-1].memory_mb, "all"]:
        memory = np.array([memory_of(usage, name) for usage in live])
        cells = [", ".join(f"{np.median(part):.1f}" for part in np.array_split(memory, 4))]
        cells += [growth(at_s[late], memory[late])]
        minutes = max(3, round(options.minutes / 2))
        medians = (
            np.array([np.median(part) for part in np.array_split(values[late], minutes)])
            for values in (at_s, memory)
        )
        print(f"| {name} | {' | '.join(cells)} | {growth(*medians)} |")
    found = metrics(run, "decode")
    received, *ends = (
        found[f"{name}_frames"] for name in ("received", "processed", "dropped", "failed")
    )
    print(f"{places(run)} places, {found['reconnects']:.0f} reconnects, exit code {run.code}")
    print(
        f"{received:.0f} frames received, {ends[0]:.0f} processed, {ends[1]:.0f} dropped, "
        f"{ends[2]:.0f} failed: {received - sum(ends):.0f} unaccounted for"
    )


def memory_of(usage: Usage, name: str) -> float:
    """Return the memory of a process, or of all, MB."""
    return sum(usage.memory_mb.values()) if name == "all" else usage.memory_mb.get(name, 0.0)


def growth(at_s: Array, memory_mb: Array) -> str:
    """Return the slope of memory and its standard error, MB an hour."""
    (slope, _), covariance = np.polyfit(at_s / 3600, memory_mb, 1, cov=True)
    return f"{slope:.1f} ± {np.sqrt(covariance[0, 0]):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("what", nargs="?", choices=("films", "cuts", "loop"), default="films")
    parser.add_argument("--only", nargs="+", choices=[*FILMS, *VARIED], metavar="NAME")
    parser.add_argument("--seconds", type=float, default=60, help="longest part of each film")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--folder", type=Path, default=FOLDER)
    given = sys.argv[1:]
    end = given.index("--") if "--" in given else len(given)
    options = parser.parse_args(given[:end])
    options.words = given[end + 1 :]
    options.folder.mkdir(parents=True, exist_ok=True)
    if options.what != "films":
        {"cuts": cuts, "loop": loop}[options.what](options)
        return
    began = time.time()
    failed = films(options)
    print(f"{time.time() - began:.0f} s")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
