"""Estimates and tests of a camera beyond what bundle adjustment gives; start at `lenses.py`."""
