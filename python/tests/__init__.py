"""Tests of the Python package, by facade. Shared code is in ``support``."""
