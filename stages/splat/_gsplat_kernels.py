"""gsplat's CUDA kernels, compiled once into the module that it looks for first, `gsplat.csrc`.

    python -m stages.splat._gsplat_kernels FOLDER    # as docker/Dockerfile does

gsplat's wheel has only the sources. Its own build on first use needs `ninja` on the `PATH` and the
compiler at every later start too, begins again after an interruption, and deletes the files of
another process that is building. The sources and flags are those of `gsplat/cuda/_backend.py` in
1.5.3; TORCH_CUDA_ARCH_LIST says for which GPUs.
"""

from __future__ import annotations

import fcntl
import logging
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import torch
from torch.utils import cpp_extension

from pipeline.atomic import replacing
from pipeline.errors import UsageError, require
from pipeline.interpreter import PYTHON, search_path
from pipeline.machine import cpu_count, memory

__all__ = ["provide_kernels"]

log = logging.getLogger(__name__)

LIBRARY = "csrc.so"
JOB_BYTES = 2_500_000_000
"""Memory for one compiler process. Measured with CUDA 13.0 and g++ 12: at most 2 GB."""
ERROR = re.compile(r"(?:fatal error|error|Error|fatal +): .+|\S+: not found")
"""The cause of a failure in the output of nvcc, the C++ compiler, the shell or torch."""


def provide_kernels() -> None:
    """Import `gsplat.csrc`, after compiling it if this machine does not have it yet.

    It is kept with torch's extensions (TORCH_EXTENSIONS_DIR, by default ~/.cache/torch_extensions).
    Of several processes, one compiles and the others wait.

    Raises:
        UsageError: gsplat is not installed, or its kernels cannot be compiled, written or loaded.
    """
    gsplat = require("gsplat")
    with suppress(ImportError):
        import_module("gsplat.csrc")
        return
    architectures = os.environ.get("TORCH_CUDA_ARCH_LIST") or _architectures()
    versions = gsplat.__version__, torch.__version__, sys.implementation.cache_tag, architectures
    root = os.environ.get("TORCH_EXTENSIONS_DIR") or cpp_extension.get_default_build_root()
    folder = Path(root).absolute() / re.sub(r"[^\w.+]", "-", "-".join(["gsplat", *versions]))
    if not (folder / LIBRARY).is_file():
        log.warning("compiling gsplat's CUDA kernels for this machine, once; this takes minutes")
        try:
            _compile_once(folder, architectures)
        except OSError as error:
            raise UsageError(
                f"gsplat's CUDA kernels cannot be written to {folder} ({error.strerror}); name "
                "another folder in TORCH_EXTENSIONS_DIR"
            ) from None
    # First, since the package may contain kernels for another version of torch.
    gsplat.__path__.insert(0, str(folder))
    try:
        import_module("gsplat.csrc")
    except ImportError as error:
        raise UsageError(
            f"gsplat's CUDA kernels do not load ({error}); delete {folder} to compile them again"
        ) from None


def _architectures() -> str:
    """Return the compute capabilities of the visible GPUs, such as `8.6;9.0`."""
    found = {torch.cuda.get_device_capability(k) for k in range(torch.cuda.device_count())}
    return ";".join(f"{major}.{minor}" for major, minor in sorted(found))


def _compile_once(folder: Path, architectures: str) -> None:
    """Compile in another process, whose output goes to a file, unless another one has done it."""
    folder.mkdir(parents=True, exist_ok=True)
    jobs = max(min(cpu_count(), memory().available_bytes // JOB_BYTES), 1)
    # ninja comes with gsplat, into an environment that need not be activated.
    settings = {
        "PATH": os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()]),
        **search_path(),
        "TORCH_CUDA_ARCH_LIST": architectures,
    }
    output = folder / "build.log"
    with (folder / "build.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (folder / LIBRARY).is_file():
            return
        with output.open("w") as file:
            done = subprocess.run(
                [*PYTHON, "-m", __name__, str(folder)],
                env={"MAX_JOBS": str(jobs), **os.environ, **settings},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                # If this process is killed, the build goes on and keeps the lock.
                pass_fds=[lock.fileno()],
                check=False,
            )
        if done.returncode:
            cause = ERROR.search(output.read_text(errors="replace"))
            raise UsageError(
                f"gsplat's CUDA kernels do not compile ({cause[0][:160] if cause else 'stopped'}; "
                f"see {output}): install a C++ compiler and the toolkit of CUDA "
                f"{torch.version.cuda}, and set CUDA_HOME to it, or train with splat.model=cpu"
            )


def _compile(folder: Path) -> None:
    """Leave `LIBRARY` in a folder; a build that was interrupted continues."""
    cuda = Path(require("gsplat").__path__[0]) / "cuda"
    build = folder / "build"
    build.mkdir(parents=True, exist_ok=True)
    # torch would wait forever for the process that left it.
    (build / "lock").unlink(missing_ok=True)
    sources = [cuda / "ext.cpp", *sorted(cuda.glob("csrc/*.cpp")), *sorted(cuda.glob("csrc/*.cu"))]
    # It is imported at the end, which needs no GPU: what does not link fails here.
    cpp_extension.load(
        name="csrc",
        sources=[str(path) for path in sources],
        extra_cflags=["-O3", "-Wno-attributes"],
        extra_cuda_cflags=["-O3", "-use_fast_math"],
        extra_include_paths=[str(cuda / "include"), str(cuda / "csrc" / "third_party" / "glm")],
        build_directory=str(build),
        verbose=True,
    )
    with replacing(folder / LIBRARY) as temporary:
        (build / LIBRARY).replace(temporary)
    shutil.rmtree(build, ignore_errors=True)


if __name__ == "__main__":
    _compile(Path(sys.argv[1]))
