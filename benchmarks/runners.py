"""Whether both runners make the same of a place that grows, for each kind of camera.

    python -m benchmarks.runners [NAME ...]

A name is a film of `live_films`, or a video. It is run as a file with preset live, so no frame is
dropped and no state skipped. Files, metrics, warnings and losses are compared; the exit code is 1
if any differ. Splats are left out, since their training has a time limit.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.live_films import filmed
from tests.support.on_ray import made_of

NAMES = "person", "covered", "look-around", "rolling-shaken", "phone-arc", "stereo-arc"


def outcome(video: Path, words: list[str], runner: str) -> dict[str, Any]:
    """Return what a runner makes of a video."""
    with tempfile.TemporaryDirectory() as out:
        command = [sys.executable, "-m", "pipeline.cli", "run", str(video), "--preset", "live"]
        command += ["--runner", runner, "--out", out, "splat.model=none", *words]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        manifest = Path(out, "manifest.json")
        if not manifest.exists():
            raise SystemExit(ended.stderr)
        stages = json.loads(manifest.read_text())["stages"]
        warned = {f"warnings of {one['step']}/{one['model']}": one["warnings"] for one in stages}
        made = made_of(Path(out))
    # Its number of calls differs: only the local runner shows it the keyframes before the end.
    del made["export/frames"]
    return made | warned


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("names", nargs="*", default=NAMES)
    unequal = False
    for name in parser.parse_args().names:
        film = None if Path(name).exists() else filmed(name)
        video, words = (film.path, list(film.words)) if film else (Path(name), [])
        with ThreadPoolExecutor() as pool:
            local, cluster = pool.map(partial(outcome, video, words), ("local", "cluster"))
        differing = [key for key in local | cluster if local.get(key) != cluster.get(key)]
        print(f"{name}: exit code {local['exit']}, {len(differing)} of {len(local)} differ")
        for key in differing:
            print(f"  {key}\n    {local.get(key)}\n    {cluster.get(key)}")
        unequal |= bool(differing)
    return int(unequal)


if __name__ == "__main__":
    sys.exit(main())
