"""Stored objects under faults, and in several processes."""
