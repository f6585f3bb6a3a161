"""Whether views show the same place: splits, joins and loops; start at `same_place.py`."""
