"""Names that the separate layout stores, and that exports and the shared layout also read."""

from __future__ import annotations

import hashlib

COPIES = ("copies", "holdfast.buildbot.Copies")
"""Name and class of the object in a master's database that records the write behind each copy."""
MARKS_CLASS = "holdfast.buildbot.Marks"
"""Class of the cluster's objects with marks, which are named after the change sources."""
SESSION_SECRET = ("www", "buildbot.www.service.WWWService", "session_secret")
"""Name, class and key of the secret with which a master signs its login cookies."""


def copy_name(objectid: int, key: str) -> str:
    """Returns the key in :data:`COPIES` for a value. It fits into Buildbot's table."""
    return f"{objectid}/{hashlib.blake2b(key.encode(), digest_size=16).hexdigest()}"
