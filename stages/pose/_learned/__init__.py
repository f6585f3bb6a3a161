"""Features and matches by the networks of kornia and transformers; start at `front_ends.py`."""
