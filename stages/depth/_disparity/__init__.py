"""Disparity of stereo pairs without a network; start at `sgbm.py`."""
