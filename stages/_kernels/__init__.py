"""Compilation of numba kernels, and a machine-code cache inside the installed package.

`simd.py` has vectors for loops that LLVM does not vectorize by itself.

Independent of the stages: `python -m stages._kernels` calls every model to compile its kernels.
"""
