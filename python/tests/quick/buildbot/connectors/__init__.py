"""Tests of the connectors, and of the tools that move their state."""
