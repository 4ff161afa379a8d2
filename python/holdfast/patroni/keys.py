"""The values and locks of one Patroni cluster. Every method may raise ``StoreError``.

The values belong to one object of the class ``Patroni``, which is named by Patroni's path. The
names of the locks begin with that path.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from holdfast._engine.clock import monotonic
from holdfast.patroni.nodes import Answer, Nodes

TTL_S_MAX = 86_400
"""The cluster's limit for a lock."""


class Value(NamedTuple):
    """A text, and the revision of its last write."""

    version: int
    text: str


class Holder(NamedTuple):
    """The member that has a lock. The fence is the revision of the grant."""

    fence: int
    name: str


class Keys:
    """Access for one call of Patroni: all its requests together may take ``seconds``."""

    def __init__(self, nodes: Nodes, path: str, seconds: float) -> None:
        self._nodes = nodes
        self._path = path
        self._object = {"class": "Patroni", "object": path}
        self._deadline = monotonic() + seconds

    def values(self) -> dict[str, Value]:
        """Returns all values by key."""
        _, rows = self._list("GET state/keys", self._object, "items")
        return {row["key"]: Value(int(row["mod_revision"]), row["value"]) for row in rows}

    def put(self, key: str, text: str, version: int | None = None) -> int | None:
        """Returns the new version, or None if ``version`` is not the present one; 0 is absent."""
        query = {**self._object, "key": key, "raw": "true"}
        return _version_of(self._call("PUT state", query, body=text, condition=_condition(version)))

    def delete(self, key: str, version: int | None = None) -> bool:
        """Returns False if ``version`` is given, and is not the present one."""
        query = {**self._object, "key": key}
        answer = self._call("DELETE state", query, condition=_condition(version))
        return answer.is_ok or version is None

    def holders(self) -> tuple[int, dict[str, Holder]]:
        """Returns a revision, and the holders of all locks at that revision or later, by key."""
        revision, locks = self._list("GET locks", {}, "locks")
        return revision, {
            lock["lock"].removeprefix(self._path): holder
            for lock in locks
            if lock["lock"].startswith(self._path) and (holder := _holder_of(lock))
        }

    def holder(self, key: str) -> Holder | None:
        """Returns the holder of one lock."""
        return _holder_of(self._call("GET lock", {"name": self._path + key}).body)

    def hold(self, key: str, name: str, ttl_s: int, fence: int | None = None) -> int | None:
        """Renews or takes a lock. Returns its fence, or None if another member has it.

        A lock belongs to a name, not to a process. ``fence`` is the last known one of that name.
        """
        lock = {"name": self._path + key, "ttl": f"{min(ttl_s, TTL_S_MAX)}s"}
        if fence and self._call("POST lock/renew", {**lock, "fence": fence}).is_ok:
            return fence
        holder = self.holder(key)
        if holder and holder.name != name:
            return None
        if holder and self._call("POST lock/renew", {**lock, "fence": holder.fence}).is_ok:
            return holder.fence
        answer = self._call("POST lock", {**lock, "label": name})
        return int(answer.body["fence"]) if answer.is_ok else None

    def release(self, key: str, holder: Holder) -> bool:
        """Frees a lock, unless it has changed hands."""
        return self._call("DELETE lock", {"name": self._path + key, "fence": holder.fence}).is_ok

    def await_lock(self, key: str, fence: int | None, wait_s: int) -> int | None:
        """Returns a lock's fence when it differs from the given one, or after ``wait_s``."""
        query = {"name": self._path + key}
        answer = self._call("GET lock", query)
        if _fence_of(answer) == fence:
            answer = self._call("GET lock", {**query, "after": answer.revision}, wait_s=wait_s)
        return _fence_of(answer)

    def await_value(self, key: str, version: int | None, wait_s: int) -> int | None:
        """Returns a value's version when it differs from the given one, or after ``wait_s``."""
        query = {**self._object, "key": key}
        answer = self._call("GET state", query)
        if _version_of(answer) == version:
            answer = self._call("GET state", {**query, "after": answer.revision}, wait_s=wait_s)
        return _version_of(answer)

    def _list(self, request: str, query: dict[str, Any], field: str) -> tuple[int, list[Any]]:
        first = answer = self._call(request, query)
        rows = list(answer.body.get(field, ()))
        while page := answer.body.get("next"):
            answer = self._call(request, {**query, "page": page})
            rows += answer.body.get(field, ())
        return first.revision, rows

    def _call(self, request: str, query: dict[str, Any], **options: Any) -> Answer:
        return self._nodes.call(request, self._deadline, query, **options)


def _condition(version: int | None) -> dict[str, str]:
    if version is None:
        return {}
    return {"If-Match": f'"{version}"'} if version else {"If-None-Match": "*"}


def _holder_of(lock: dict[str, Any]) -> Holder | None:
    holders = (Holder(int(one["fence"]), one["label"] or "") for one in lock.get("holders", ()))
    return next(holders, None)


def _fence_of(answer: Answer) -> int | None:
    holder = _holder_of(answer.body)
    return holder.fence if holder else None


def _version_of(answer: Answer) -> int | None:
    return int(answer.body["mod_revision"]) if answer.is_ok else None
