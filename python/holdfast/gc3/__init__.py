"""Stores for GC3Pie's tasks on a cluster.

After this module is imported, GC3Pie accepts URLs such as
``holdfast://127.0.0.1:7480/jobs?peers=127.0.0.1:7490``, as ``store_or_url`` of a session or as the
option ``-u`` of a session-based script. GC3Pie's own tools do not import it; the command
``holdfast-gc3`` runs them with these stores registered.

``store`` and ``errors`` define the store and its errors, and ``failures`` makes GC3Pie's programs
report them. ``moving`` moves tasks from other stores. ``launcher`` is the command, and ``index``
keeps its tools from dropping tasks. ``url_file`` reads and writes the URL of a session.
"""

from __future__ import annotations

from holdfast.gc3 import failures, url_file
from holdfast.gc3.errors import ForeignId, LoadError
from holdfast.gc3.store import HoldfastStore, register
from holdfast.persistence.errors import StoreUnavailable, UnusableKey

__all__ = ["ForeignId", "HoldfastStore", "LoadError", "StoreUnavailable", "UnusableKey"]

register()
failures.install()
url_file.install()
