"""Depth networks, their prompts, and holes that they fill; start at `predict.py`."""
