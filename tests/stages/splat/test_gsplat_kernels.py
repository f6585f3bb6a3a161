"""The build of gsplat's kernels, by torch, ninja and the C++ compiler, of a tiny module."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("c++") is None, reason="there is no C++ compiler"),
]

SOURCE = """
#include <Python.h>
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, "csrc", "compiled", -1};
PyMODINIT_FUNC PyInit_csrc() { return PyModule_Create(&definition); }
"""
SLOW_COMPILER = """#!/bin/sh
case "$*" in *ext.cpp*) echo compiled >> {calls}; {sleep} 3;; esac
exec c++ "$@"
"""
"""It counts its calls, and takes long enough for a second process to arrive."""
FETCH = """
import logging, sys, torch
from pipeline.errors import UsageError
from stages.splat import cuda
logging.basicConfig()
torch.cuda.is_available = lambda: True
try:
    cuda.Model(cuda.Config()).fetch()
except UsageError as error:
    sys.exit(str(error))
from gsplat import csrc
print(csrc.__doc__)
"""


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The only source file of a package in place of gsplat."""
    cuda = tmp_path / "packages" / "gsplat" / "cuda"
    cuda.mkdir(parents=True)
    (cuda.parent / "__init__.py").write_text("__version__ = '0.1'")
    (cuda / "ext.cpp").write_text(SOURCE)
    return cuda / "ext.cpp"


def fetching(folder: Path, **more: str) -> subprocess.Popen[str]:
    """Start a process whose PATH has the compiler and no ninja."""
    tools = folder / "tools"
    if not tools.exists():
        tools.mkdir()
        for name in ("c++", "as", "ld", "which"):
            (tools / name).symlink_to(shutil.which(name) or name)
    settings = {
        "PATH": str(tools),
        "PYTHONPATH": os.pathsep.join([str(folder / "packages"), str(ROOT)]),
        "TORCH_EXTENSIONS_DIR": str(folder / "extensions"),
        "TORCH_CUDA_ARCH_LIST": "8.6;9.0",
    }
    return subprocess.Popen(
        [sys.executable, "-c", FETCH],
        env={**os.environ, **settings, **more},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_two_processes_share_a_build_and_later_ones_need_no_compiler(
    tmp_path: Path, source: Path
) -> None:
    compiler, calls = tmp_path / "g++", tmp_path / "calls"
    compiler.write_text(SLOW_COMPILER.format(calls=calls, sleep=shutil.which("sleep")))
    compiler.chmod(0o755)
    both = [fetching(tmp_path, CXX=str(compiler)) for _ in range(2)]
    said = [one.communicate(timeout=200) for one in both]
    assert [out for out, _ in said] == ["compiled\n"] * 2, said
    assert calls.read_text() == "compiled\n"
    assert any("compiling gsplat's CUDA kernels" in err for _, err in said)
    source.unlink()
    out, err = fetching(tmp_path, PATH="").communicate(timeout=200)
    assert out == "compiled\n", err
    assert "compiling" not in err


def test_a_failed_build_names_its_cause_and_can_be_repeated(tmp_path: Path, source: Path) -> None:
    source.write_text("#include <no_such_toolkit.h>")
    line = fetching(tmp_path).communicate(timeout=200)[1].splitlines()[-1]
    (log,) = tmp_path.glob("extensions/*/build.log")
    assert line.startswith("gsplat's CUDA kernels do not compile (fatal error: ")
    assert "no_such_toolkit.h" in line
    assert f"see {log})" in line
    # As a build that was killed leaves it.
    (log.parent / "build" / "lock").touch()
    source.write_text(SOURCE)
    assert fetching(tmp_path).communicate(timeout=200)[0] == "compiled\n"


def test_kernels_that_do_not_load_are_replaced_or_reported(tmp_path: Path, source: Path) -> None:
    """The first stands for a wheel that was built for another version of torch."""
    (source.parent.parent / "csrc.so").write_text("not a library")
    out, err = fetching(tmp_path).communicate(timeout=200)
    assert out == "compiled\n", err
    (library,) = tmp_path.glob("extensions/*/csrc.so")
    library.write_text("damaged")
    said = fetching(tmp_path).communicate(timeout=200)[1]
    assert said.endswith(f"delete {library.parent} to compile them again\n")


def test_a_folder_that_cannot_be_written_is_named(tmp_path: Path, source: Path) -> None:
    said = fetching(tmp_path, TORCH_EXTENSIONS_DIR=str(source)).communicate(timeout=200)[1]
    assert said.endswith("(Not a directory); name another folder in TORCH_EXTENSIONS_DIR\n")
