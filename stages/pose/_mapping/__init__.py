"""One COLMAP model: its cameras, mapping, adjustment and checks; start at `mapper.py`."""
