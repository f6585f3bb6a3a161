"""Features of keyframes and their verified matches, without poses; start at `front_end.py`."""
