"""Stores of objects on a cluster.

``store`` is the store, and ``save``, ``load`` and ``listing`` implement its calls. ``upload`` and
``pieces`` handle saves that do not fit into one request. ``location`` parses the URI. ``link``
holds the connections and ids of one process.

# Invariants
- Nothing is sent before the first call. A call is tried until the store's timeout; then the store
  is *unavailable*, whatever the call was.
- A store stays with the first cluster that answers: another cluster issues the same ids for other
  objects.
- Connections, sessions and ids belong to one process. A forked child creates its own.
- A loaded tree is correct at one revision. If an object has changed since the root was read, the
  load starts again.
"""

from __future__ import annotations

from holdfast.persistence.cluster.store import ClusterStore

__all__ = ["ClusterStore"]
