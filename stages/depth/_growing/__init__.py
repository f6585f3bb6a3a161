"""Depth of a place that grows, computed once for each view; start at `growing_depth.py`."""
