"""Recognizes a change that a poller reads for the second time."""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

IDENTIFYING = (
    "src",
    "revision",
    "branch",
    "repository",
    "project",
    "codebase",
    "author",
    "committer",
    "comments",
    "files",
    "when_timestamp",
)
"""The arguments that are equal whenever the same change is read. Excludes the category, which may
be a function, and most properties, which may contain the time of reading."""
EVENT = "event."
"""Prefix of the properties of a Gerrit event. One change has several events."""


def key_of(change: Mapping[str, Any]) -> str:
    """Returns a hash that is equal whenever the same change is read."""
    told = [change.get(name) for name in IDENTIFYING]
    properties = change.get("properties") or {}
    event = {name: properties[name] for name in properties if name.startswith(EVENT)}
    if event:
        told.append(event)
    elif properties and change.get("revision") is None:
        # The properties may be all that distinguishes such changes.
        told.append(properties)
    text = json.dumps(told, sort_keys=True, default=str)
    return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
