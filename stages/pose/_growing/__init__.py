"""Models that grow while the keyframes arrive; start at `growing_models.py`."""
