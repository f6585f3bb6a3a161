"""reel3d turns video into timed events and a 3D reconstruction of the scene.

::

    import pipeline

    run = pipeline.run("holiday.mp4")            # as `reel3d run` does; returns a `Run`
    run = pipeline.open("runs/holiday")          # an existing run
    run.events, run.cameras, run.splats, run.depth(0), run.points, run.view()

Errors are those of `pipeline.errors`. All modules are loaded lazily.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pipeline import errors
    from pipeline.api import CameraArrays, Run, RunLoss, RunWarning, SplatArrays, open, run, run_all

__all__ = [
    "CameraArrays",
    "Run",
    "RunLoss",
    "RunWarning",
    "SplatArrays",
    "errors",
    "open",
    "run",
    "run_all",
]


def __getattr__(name: str) -> object:
    # A cluster job imports this package before it has checked the interpreter: standard library
    # only, in Python 3.8 syntax.
    if name not in __all__:
        raise AttributeError(f"module 'pipeline' has no attribute '{name}'")
    import importlib

    if name == "errors":
        return importlib.import_module("pipeline.errors")
    value = getattr(importlib.import_module("pipeline.api"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
