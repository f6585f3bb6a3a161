"""Decorator of every numba kernel, which compiles it on its first call.

numba takes longer to load than all stages together, so that happens only then: a command reads the
options of every stage, and often calls no kernel.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from importlib import import_module
from pathlib import Path
from types import CodeType
from typing import Any

__all__ = ["Kernel", "kernel_decorator"]

DEFAULTS: dict[str, Any] = {
    "nogil": True,
    # The default checks divisors, and that branch in the inner loop prevents SIMD: 10x slower.
    "error_model": "numpy",
    # Without nnan and ninf, which would remove the checks for NaN and infinity.
    "fastmath": {"reassoc", "contract", "arcp", "nsz", "afn"},
    # A kernel that is called and not inlined exists twice, optimized alone and with its caller. The
    # run that compiles uses the first and later runs the second, which may round differently.
    "forceinline": True,
}


def kernel_decorator(
    inlined: Iterable[Path] = (), overloads: str | None = None
) -> Callable[..., Callable[[Any], Any]]:
    """Return a decorator factory for the kernels of a package.

    Args:
        inlined: Files whose functions and constants are compiled into the kernels of other files:
            kernels are recompiled when one of them changes, as with the kernel's own file.
        overloads: Module that defines overloads of functions for numba.
    """
    beside = (Path(__file__), *inlined)

    def kernel(**options: Any) -> Callable[[Any], Any]:
        """Return a decorator that compiles a function on its first call, with these options."""
        return lambda function: Kernel(function, {**DEFAULTS, **options}, beside, overloads)

    return kernel


class Kernel:
    """A function that numba compiles on its first call."""

    def __init__(
        self,
        function: Any,
        options: dict[str, Any],
        inlined: tuple[Path, ...],
        overloads: str | None,
    ) -> None:
        self._function, self._options = function, options
        self._inlined, self._overloads = inlined, overloads
        self.__doc__ = function.__doc__

    def __call__(self, *args: Any) -> Any:
        """Call the compiled function."""
        return self.compiled(*args)

    def __getattr__(self, name: str) -> Any:
        """Return an attribute of numba's dispatcher."""
        return getattr(self.compiled, name)

    @cached_property
    def compiled(self) -> Any:
        """Dispatcher of numba."""
        from numba import njit

        from stages._kernels.machine_code import KernelCache

        if self._overloads is not None:
            import_module(self._overloads)
        # numba only knows its own dispatchers, so those of the kernels that this one calls take
        # their places.
        known = self._function.__globals__
        for name in _names(self._function.__code__):
            if isinstance(known.get(name), Kernel):
                known[name] = known[name].compiled
        compiled: Any = njit(**self._options)(self._function)
        compiled._cache = KernelCache(self._function, self._inlined)
        return compiled


def _names(code: CodeType) -> Iterator[str]:
    """Yield the names of the globals that a function uses, and the functions within."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
