"""Generates docs/reference; scripts/dev/reference runs it."""
