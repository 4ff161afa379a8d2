"""Names that the separate layout stores, and that exports and the shared layout also read."""

from __future__ import annotations

import hashlib

COPIES = ("copies", "holdfast.buildbot.Copies")
"""Name and class of the object in a master's database that records the write behind each copy."""
MARKS_CLASS = "holdfast.buildbot.Marks"
"""Class of the cluster's objects with marks, which are named after the change sources."""
SESSION_SECRET = ("www", "buildbot.www.service.WWWService", "session_secret")
"""Name, class and key of the secret with which a master signs its login cookies."""
SLOTS = ("slots", "holdfast.buildbot.Slots")
"""Name and class of the object in which release 0.13.0 has a table for each change source."""
PULLS = ("pulls", "holdfast.buildbot.Slots")
"""The object that says which change source has a repository's pull requests to itself."""
UNSHARED = "unshared"
"""The mode of a change source whose progress is only in the master's database."""


def mode_name(source: str) -> str:
    """Returns the key in :data:`COPIES` for the mode in which a change source ran last."""
    return f"mode/{_digest(source)}"


def copy_name(objectid: int, key: str) -> str:
    """Returns the key in :data:`COPIES` for a value. It fits into Buildbot's table."""
    return f"{objectid}/{_digest(key)}"


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
