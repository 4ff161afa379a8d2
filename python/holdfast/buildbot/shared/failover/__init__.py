"""Finds the masters that are silent, and takes over their services and builds."""
