"""Runs each scheduler, change source and ``HoldfastOne`` on one master at a time."""
