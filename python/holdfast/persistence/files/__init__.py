"""Stores of objects in a directory, without a server.

``store`` is the store. ``format`` defines the files, ``directory`` locks and changes the directory,
and ``next_id`` issues ids. The Rust client uses the same format. Several processes can share a
directory, on one machine or through a file system with locks (NFS 4 or later).
"""

from __future__ import annotations

from holdfast.persistence.files.store import FilesystemStore

__all__ = ["FilesystemStore"]
