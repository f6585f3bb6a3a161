"""Poses while the video runs (`pose/odometry`), against the truth.

    python -m benchmarks.odometry [--seeds 6] [--only NAME ...] [--step 3] [--growth 2]

The keyframes of rendered rooms and of the real sets with known cameras arrive a few at a time, as
while a video runs. Printed are the share that has a pose and the trajectory error before the
end of the stream, the CPU time for each keyframe, and the error after the final refinement.
"""

from __future__ import annotations

import argparse
import os
import time
from dataclasses import replace

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load: spinning threads would add half to the CPU time.
os.environ |= {**SETTINGS, **os.environ}

import numpy as np

from benchmarks.pose import cases, keyframes_of
from pipeline.contract import Context, Views
from pipeline.worker.allocator import keep_freed
from stages.pose import odometry
from stages.pose._matching.selection import select
from tests.support.paths import DATA
from tests.support.scenes import trajectory_error


def main() -> None:
    keep_freed()
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seeds", type=int, default=6)
    parser.add_argument("--only", nargs="*", default=[])
    parser.add_argument("--step", type=int, default=3, help="keyframes that arrive together")
    parser.add_argument("--growth", type=float, default=2, help="pose.growth; a camera has 1")
    parser.add_argument("--refine", action="store_true", help="pose.refine, as for a camera")
    arguments = parser.parse_args()
    print("| source | posed while it runs | error | CPU s a keyframe | error at the end | CPU s |")
    print("|---|---|---|---|---|---|", flush=True)
    for case in cases(arguments.seeds, arguments.only, everything=False):
        if case.photos or case.truth is None:
            continue
        every = {"sample": "dense", "keyframe": "every"} if case.every else {}
        # An absolute path stays as it is.
        keyframes, _ = keyframes_of(str(DATA / case.uri), Context(), **every)
        truth, count = case.truth(keyframes), len(keyframes.index)
        model = odometry.Model(odometry.Config(growth=arguments.growth, refine=arguments.refine))
        model.open(Context())

        def error(views: Views, truth=truth, keyframes=keyframes) -> float:
            rows = np.searchsorted(keyframes.index, views.index)
            return trajectory_error(views.T_world_camera, truth[rows]).percent

        running, spent, added = None, 0.0, 0
        for end in range(arguments.step, count + 1, arguments.step):
            some = select(keyframes, np.arange(count) < end)
            start = time.process_time()
            views = model.process(replace(some, growing=True))
            if running is not None:
                spent += time.process_time() - start
                added += arguments.step
            assert not isinstance(views, tuple)
            running = views or running
        start = time.process_time()
        final = model.process(keyframes)
        last_s = time.process_time() - start
        final = final[0] if isinstance(final, tuple) else final
        assert final is not None
        now = (
            "none | " if running is None else f"{len(running.index)}/{end} | {error(running):.3f} %"
        )
        print(
            f"| {case.name} | {now} | {spent / max(added, 1):.2f} | {error(final):.4f} % "
            f"| {last_s:.1f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
