"""Contents of a submitted job: its command line, code and metadata.

All of it is visible to anyone who can open the cluster's dashboard: Ray shows a job's command line,
environment and metadata in clear text. An address that contains a login or a signature is therefore
rejected, not hidden: in an uploaded file it would still be in the head's store and on the disk of
every node. Put logins in a file on the cluster (a mounted secret) that `REEL3D_CREDENTIALS` names
there, see `pipeline.sources.urls`; those of object stores come from the roles of the nodes.
"""

from __future__ import annotations

import getpass
import json
import re
import secrets
import shlex
import shutil
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pipeline.errors import SourceError, UsageError
from pipeline.native_threads import LIVE_SETTINGS
from pipeline.sources import is_camera, mask, secret_in

__all__ = ["CLUSTER", "Order", "absolute", "checkout", "new_id", "pack"]

CLUSTER = ("--runner", "cluster", "--address", "auto")
"""Arguments of `run` that connect it to the cluster that its job runs on."""

CONFIG = "submitted.yaml"
"""Name of the user's `--config` file in the upload."""

CODE = ("pipeline", "stages", "configs")
LARGEST_UPLOAD_BYTES = 100 << 20
"""Default request limit of Ray's dashboard (`DASHBOARD_CLIENT_MAX_SIZE`)."""

LONGEST_LINE_BYTES = 120_000
"""Linux limits one argument to 128 KiB, and Ray passes the command line as one to `sh -c`."""

STOP_WAIT_S = 20
"""Time for a canceled run to save its state before it is killed."""
FINISH_WAIT_S = 3600
"""The same for the run of a camera, which is finished instead."""


@dataclass(frozen=True, kw_only=True)
class Order:
    """A job to be submitted."""

    job: str
    sources: tuple[str, ...]
    """Absolute paths, and addresses without secrets."""
    out: str
    overrides: tuple[str, ...] = ()
    preset: str = "default"
    config: Path | None = None
    priority: int = 0
    share: float = 1.0
    resume: bool = False
    licenses: tuple[str, ...] = ()
    """Licenses of weights that the user accepts."""
    version: str
    installed: bool
    """Whether reel3d is installed on the cluster; otherwise the job includes its code."""
    runner: tuple[str, ...]
    """Arguments of `run` that choose the runner."""

    def __post_init__(self) -> None:
        """Refuse cameras together with files: canceling finishes the ones and stops the others."""
        if len({is_camera(source) for source in self.sources}) > 1:
            raise UsageError(
                "a job takes either cameras or files, since canceling it finishes the run of a "
                "camera and interrupts that of a file; submit them as two jobs"
            )

    @property
    def line(self) -> str:
        """The command line for the cluster's shell.

        Raises:
            UsageError: It exceeds the length limit of a shell.
        """
        words = ["python", "-m", "pipeline.cli.job_entrypoint"]
        words += ["--expect", self.version] if self.installed else []
        words += ["run", *self.sources, "--out", self.out, *self.runner]
        words += ["--config", CONFIG] if self.config else ["--preset", self.preset]
        words += ["--priority", str(self.priority)] if self.priority else []
        words += ["--share", f"{self.share:g}"] if self.share != 1 else []
        words += ["--resume"] if self.resume else []
        for license in self.licenses:
            words += ["--accept-license", license]
        words += self.overrides
        # With exec, signals to the job reach reel3d, and its exit code becomes that of the job.
        line = f"exec {shlex.join(words)}"
        if len(line.encode()) > LONGEST_LINE_BYTES:
            raise UsageError(
                f"{len(self.sources)} sources make a command line of {len(line.encode())} bytes, "
                f"and a shell takes {LONGEST_LINE_BYTES}; submit them as several jobs"
            )
        return line

    @property
    def live(self) -> bool:
        """Whether the sources are cameras."""
        return all(map(is_camera, self.sources))

    @property
    def metadata(self) -> dict[str, str]:
        """Metadata that `status` shows; text only, as Ray requires."""
        shown = [mask(source) for source in self.sources[:20]]
        return {
            "reel3d": self.version,
            "sources": json.dumps(shown),
            "source_count": str(len(self.sources)),
            "live": json.dumps(self.live),
            "out": self.out,
            "user": _user(),
            "priority": str(self.priority),
            "share": f"{self.share:g}",
        }

    def environment(self, package: Path | None) -> dict[str, Any]:
        """Return Ray's runtime environment of the job; `package` is the result of `pack`."""
        env_vars = {
            "REEL3D_JOB": self.job,
            # Same as Ctrl-C: the run stops so that `--resume` can continue it.
            "RAY_JOB_STOP_SIGNAL": "SIGINT",
            "RAY_JOB_STOP_WAIT_TIME_S": str(FINISH_WAIT_S if self.live else STOP_WAIT_S),
            **(LIVE_SETTINGS if self.live else {}),
        }
        environment: dict[str, Any] = {"env_vars": env_vars}
        if package is not None:
            environment["working_dir"] = str(package)
        return environment


def new_id() -> str:
    """Return a new job name that is short enough to type: `reel3d-k3f9x2mq`."""
    letters = "abcdefghjkmnpqrstuvwxyz23456789"
    return "reel3d-" + "".join(secrets.choice(letters) for _ in range(8))


def absolute(source: str, *, remote: bool) -> str:
    """Return a source in the form that the cluster needs.

    Args:
        source: A path, a pattern of paths or an address.
        remote: Whether paths are on the cluster, so that their existence is not checked here.

    Raises:
        SourceError: The path does not exist, or the address contains a secret.
        UsageError: A path on the cluster is not absolute.
    """
    if "://" in source:
        secret = secret_in(source)
        if secret:
            raise SourceError(
                f"{mask(source)} holds {secret}, which Ray's dashboard would show; submit it "
                "without, and put a login for its host into a file on the cluster that "
                "REEL3D_CREDENTIALS names there (machine HOST login USER password PASSWORD)"
            )
        return source
    if remote:
        if not source.startswith("/"):
            raise UsageError(f"{source} is not a path of the cluster; with --remote-paths write /…")
        return source
    path = Path(source).absolute()
    pattern = re.search(r"[*?\[]", source)
    if not path.exists() and not (pattern and any(Path("/").glob(str(path).lstrip("/")))):
        raise SourceError(
            f"there is no {source} on this machine; a path that only the cluster has goes with "
            "--remote-paths"
        )
    return str(path)


def checkout() -> Path | None:
    """Return the root of the checkout that this code runs from; None if reel3d is installed."""
    root = Path(__file__).resolve().parents[2]
    try:
        project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))
    except (OSError, tomllib.TOMLDecodeError):
        return None
    return root if project.get("project", {}).get("name") == "reel3d" else None


def pack(folder: Path, *, root: Path | None, config: Path | None) -> Path | None:
    """Collect the files to upload with the job in `folder`: the code and the configuration.

    Args:
        folder: Empty; the caller removes it after the submission.
        root: The checkout; None if reel3d is installed on the cluster.
        config: The user's configuration.

    Returns:
        `folder`, or None if there is nothing to upload.

    Raises:
        UsageError: It exceeds the upload limit of Ray.
    """
    if root is not None:
        ignore = shutil.ignore_patterns("__pycache__", "*.pyc", ".*", "runs", "*.mp4", "*.ply")
        for name in CODE:
            shutil.copytree(root / name, folder / name, ignore=ignore)
        shutil.copy(root / "pyproject.toml", folder)
    if config is not None:
        shutil.copy(config, folder / CONFIG)
    files = [(path.stat().st_size, path) for path in folder.rglob("*") if path.is_file()]
    total = sum(size for size, _ in files)
    if total > LARGEST_UPLOAD_BYTES:
        size, largest = max(files)
        raise UsageError(
            f"the code to upload has {total / 1e6:.0f} MB, and Ray takes "
            f"{LARGEST_UPLOAD_BYTES / 1e6:.0f}; the largest file is {largest.relative_to(folder)} "
            f"({size / 1e6:.0f} MB): move it out of the checkout, or use --installed"
        )
    return folder if files else None


def _user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return "unknown"
