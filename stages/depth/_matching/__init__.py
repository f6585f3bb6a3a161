"""Depth from the images of neighboring views; start at `photometric_depth.py`."""
