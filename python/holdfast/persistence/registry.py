"""Registers the kinds of stores that this package provides."""

from __future__ import annotations

from holdfast.persistence.cluster import ClusterStore
from holdfast.persistence.files import FilesystemStore
from holdfast.persistence.store import make_store, register

__all__ = ["make_store", "register"]

register("file", FilesystemStore)
register("holdfast", ClusterStore)
register("holdfast+tls", ClusterStore)
