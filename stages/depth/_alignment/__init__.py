"""Predicted or metric depth in the scale of the poses; start at `align.py`."""
