"""The power fails during a run, or just after its end: what is left of its folder.

    sudo python -m benchmarks.power_cut [--file-system xfs]

The run writes to a file system in an image file. A copy of the image holds only what has reached
that disk; it is mounted as after a restart. Needs root, loop devices and `mkfs`.

Printed is how many visible files are empty or zeroed, how many cameras COLMAP reads, and whether
the manifest and its checksums hold.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

import pycolmap

from benchmarks.live_films import filmed
from pipeline.storage import RunFolder

DISK_BYTES = 2 << 30


@contextmanager
def mounted(image: Path) -> Generator[Path]:
    """Yield the path of the run folder in an image."""
    folder = image.with_suffix("")
    folder.mkdir()
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        yield folder / "run"
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def cut(words: list[str], after_s: float | None, file_system: str, folder: Path) -> Path:
    """Run a command until it ends, or for some time; return the image of what is on the disk."""
    disk, left = folder / "disk.img", folder / "left.img"
    disk.touch()
    os.truncate(disk, DISK_BYTES)
    subprocess.run([f"mkfs.{file_system}", "-q", disk], check=True)
    with mounted(disk) as run:
        command = [sys.executable, "-m", "pipeline.cli", *words, "--out", str(run)]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, stdout=quiet, stderr=quiet, process_group=0) as process:
            with suppress(subprocess.TimeoutExpired):
                process.wait(after_s)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        subprocess.run(["cp", "--sparse=always", disk, left], check=True)
    return left


def state(run: Path) -> list[str]:
    """Return the cells that describe a run folder."""
    files = [path for path in run.rglob("*") if path.is_file() and "/." not in str(path)]
    # Both are empty where there is nothing to report.
    files = [path for path in files if path.name not in ("errors.jsonl", "events.jsonl")]
    empty = [path.name for path in files if not path.read_bytes().strip(b"\0")]
    named = f" ({', '.join(empty)})" if 0 < len(empty) < 4 else ""
    cameras = "no model"
    if (model := run / "sparse" / "0").is_dir():
        # COLMAP allocates memory without bounds for an empty file.
        whole = all(path.stat().st_size for path in model.iterdir())
        cameras = str(pycolmap.Reconstruction(model).num_images()) if whole else "unreadable"
    folder, complete = RunFolder(run), "none"
    if (manifest := folder.manifest()) is not None:
        wrong = sum(folder.describe(a["path"], a["kind"]) != a for a in manifest["artifacts"])
        complete = f"{wrong} checksums are wrong" if wrong else "holds"
    return [f"{len(empty)} of {len(files)}{named}", cameras, complete]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--file-system", default="ext4")
    file_system = parser.parse_args().file_system
    camera = ["watch", "--as-live", str(filmed("corridor").path)]
    file = ["run", str(filmed("arc").path), "splat.seconds=2", "export.splat_video=none"]
    print("| power fails | empty files | cameras in `sparse/0` | manifest |\n|---|---|---|---|")
    for words, after_s in (camera, 17.0), (camera, 28.0), (camera, 39.0), (file, None):
        when = "when `run` has ended" if after_s is None else f"after {after_s:g} s of `watch`"
        with (
            tempfile.TemporaryDirectory() as folder,
            mounted(cut(words, after_s, file_system, Path(folder))) as run,
        ):
            print(f"| {' | '.join([when, *state(run)])} |", flush=True)


if __name__ == "__main__":
    main()
