"""Reads and writes the file ``store.url`` of a session.

A store refuses a slash without a namespace, because an unset variable leaves one. Older sessions
can have such a URL in their file, where it means the default namespace. So those are opened without
the slash, and no new session gets such a file.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import gc3libs.persistence
from gc3libs.session import Session

from holdfast.persistence.cluster.location import Location
from holdfast.persistence.uri import Uri

_BARE_SLASH = re.compile(r"^(holdfast(?:\+tls)?://[^/?]*)/(?=\?|$)", re.IGNORECASE)


def read(file: Path) -> str:
    """The URL in a session's file, in a form that a store accepts."""
    return _BARE_SLASH.sub(r"\1", file.read_text().strip())


def install() -> None:
    """Changes how the sessions of this process read and write the file."""
    load, save = Session._load_session, Session._save_store_url_file

    def load_session(self: Any, store: Any = None, task_ids: Any = None, **extra: Any) -> None:
        file = Path(self.path, Session.STORE_URL_FILENAME)
        if store is None and file.exists() and _BARE_SLASH.match(file.read_text().strip()):
            store = gc3libs.persistence.make_store(read(file), **extra)
        load(self, store, task_ids, **extra)

    def save_url(self: Any) -> None:
        if _BARE_SLASH.match(str(self.store_url)):
            # Raises `BadUri`, unless the credential has a namespace.
            Location.of(Uri.parse(str(self.store_url)))
        save(self)

    Session._load_session, Session._save_store_url_file = load_session, save_url
