"""One commit: compares variables and writes variables, all or none.

Invariants:

- The whole commit is encoded and checked before anything is sent.
- A commit keeps its number while it may be applied, so it is applied at most once, however often it
  is sent. It gets a new number only if it was definitely not applied.
- ``BusyRetry`` is never raised for a commit that was applied.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from holdfast import errors
from holdfast._engine import fences
from holdfast._engine.waiting import result_of
from holdfast._wire import calls, stm_pb2
from holdfast.errors import Reason

from .errors import BusyRetry, ClusterReplaced, CommitUncertain, ConcurrentUpdate
from .key import Key, encode
from .reading import Reader, remaining, until
from .value import Content, Variable, from_wire

if TYPE_CHECKING:
    from holdfast._engine.engine import Pending
    from holdfast._engine.fences import Explicit

TRANSACTION_KEYS_MAX = 4096
"""The largest number of variables in a commit."""
TRANSACTION_BYTES_MAX = 8 << 20
"""The largest size of a commit, in bytes: its values, and its keys in comparisons and writes."""
VALUE_BYTES_MAX = 1 << 20
"""The largest size of a value, in bytes."""


@dataclass(frozen=True)
class _Expected:
    """The required version of a variable."""

    version: int
    mod_revision: int | None
    cluster: str


class Plan:
    """The comparisons and writes of a commit. Each key occurs at most once in each of the two."""

    def __init__(self) -> None:
        self._comparisons: dict[bytes, _Expected] = {}
        self._writes: dict[bytes, Content | None] = {}

    def expect(self, found: Variable) -> Plan:
        """Requires that the variable has not changed since it was read.

        Compares the modification revision, so a variable that was deleted and created again counts
        as changed.
        """
        expected = _Expected(found.version, found.mod_revision, found.cluster)
        self._comparisons[encode(found.key)] = expected
        return self

    def expect_version(self, key: Key, version: int, *, cluster: str = "") -> Plan:
        """Requires that the variable has this version; 0 means that it must not exist.

        ``cluster`` is the cluster that the version was read from (``Variable.cluster``). Without
        it, a version from a replaced cluster is compared with the version in the new cluster.
        """
        self._comparisons[encode(key)] = _Expected(version, None, cluster)
        return self

    def put(self, key: Key, content: Content) -> Plan:
        """Writes a variable, whether or not it exists."""
        self._writes[encode(key)] = content
        return self

    def delete(self, key: Key) -> Plan:
        """Deletes a variable, if it exists."""
        self._writes[encode(key)] = None
        return self

    @property
    def writes(self) -> dict[bytes, Content | None]:
        """The new values by encoded key; None for deleted variables."""
        return self._writes

    def telling(self) -> dict[bytes, int]:
        """The variables that show whether the commit was applied.

        These are the existing variables that the commit both compares and writes. The result maps
        each encoded key to the modification revision that the commit would have changed.
        """
        seen = ((key, self._comparisons.get(key)) for key in self._writes)
        return {key: was.mod_revision for key, was in seen if was and was.mod_revision}

    @property
    def clusters(self) -> set[str]:
        """The clusters that the compared variables were read from, as far as they are known."""
        return {was.cluster for was in self._comparisons.values() if was.cluster}

    def check(self) -> None:
        """Raises BadRequest if it is too large for the cluster."""
        sizes = [len(content.data) for content in self._writes.values() if content]
        largest = max(sizes, default=0)
        _check(Reason.VALUE_TOO_LARGE, "a value", "bytes", largest, VALUE_BYTES_MAX)
        keys = len(self._comparisons.keys() | self._writes.keys())
        _check(Reason.TRANSACTION_TOO_LARGE, "a transaction", "keys", keys, TRANSACTION_KEYS_MAX)
        size = sum(map(len, self._comparisons)) + sum(map(len, self._writes)) + sum(sizes)
        _check(Reason.TRANSACTION_TOO_LARGE, "a transaction", "bytes", size, TRANSACTION_BYTES_MAX)

    def to_wire(self, namespace: str, fence: Explicit = None) -> stm_pb2.CommitRequest:
        """The request, without its number."""
        comparisons = (
            stm_pb2.Comparison(key=key, version=was.version, mod_revision=was.mod_revision)
            for key, was in sorted(self._comparisons.items(), key=_first)
        )
        writes = (
            stm_pb2.VariableWrite(key=key, codec=content.codec.value, value=content.data)
            if content
            else stm_pb2.VariableWrite(key=key, delete=True)
            for key, content in sorted(self._writes.items(), key=_first)
        )
        request = stm_pb2.CommitRequest(namespace=namespace, comparisons=comparisons, writes=writes)
        if fence is not None:
            fences.put(request, fence)
        return request


def _first(item: tuple[bytes, object]) -> bytes:
    return item[0]


def _check(reason: str, what: str, unit: str, actual: int, allowed: int) -> None:
    if actual > allowed:
        fields = {"field": unit, "actual": str(actual), "allowed": str(allowed)}
        message = f"{what} has {actual:,} {unit}; the limit is {allowed:,}"
        raise errors.BadRequest(reason, message, fields)


class Commit:
    """A prepared commit, created by :meth:`Store.prepare`. Threads must not share it.

    It is applied at most once, so it can be sent again to settle an unknown outcome.
    """

    def __init__(self, reader: Reader, budget: float, plan: Plan) -> None:
        plan.check()
        self._reader = reader
        self._budget = budget
        self._telling = plan.telling()
        self._clusters = plan.clusters
        self._request = plan.to_wire(reader.client.namespace, reader.fence)
        # Set while the commit may be applied. Belongs to the process that began it.
        self._pending: Pending[stm_pb2.CommitRequest, stm_pb2.CommitResponse] | None = None
        self._pid = 0
        # The commit's revision, once it has been applied.
        self._applied: int | None = None
        # True once the outcome can no longer be determined.
        self._is_lost = False

    def commit(self) -> int:
        """Sends the commit and returns its revision. Blocks.

        For a plan without writes, that is a revision at which all comparisons hold. Sends nothing
        if the commit was already applied. Can be called again after any error.

        Raises:
            ConcurrentUpdate: other programs have changed the compared variables, or another cluster
                has replaced theirs; nothing was written.
            BusyRetry: definitely not applied: there was no leader within the store's budget.
            CommitUncertain: the commit was sent, but not answered before the client's deadline.
            OutcomeUnknown: the last call raised ``CommitUncertain`` without a ``commit``.
            Refused: a compared version is higher than the version of its variable; nothing was
                written.
        """
        return self.commit_by(until(self._reader.client.engine.deadline))

    def commit_by(self, deadline: float) -> int:
        """As :meth:`commit`, with a deadline on the monotonic clock."""
        if self._applied is not None:
            return self._applied
        if self._is_lost:
            # Not CommitUncertain, which tells callers to commit again.
            raise errors.OutcomeUnknown("the commit cannot be settled; read the variables again")
        if self._pending is not None and self._pid != os.getpid():
            # A session never crosses a fork.
            raise self._lost(errors.OutcomeUnknown(f"process {self._pid} has sent it"))
        if len(self._clusters) > 1:
            raise ClusterReplaced
        if self._pending is not None and self._pending.is_cluster_gone:
            # Whatever happened in the old cluster, nothing was committed in the current one.
            self._pending = None
        try:
            response = self._send(deadline)
        except errors.OutcomeUnknown as error:
            raise self._unanswered(error, deadline) from error
        except errors.OtherCluster as error:
            self._pending = None
            if self._clusters:
                raise ClusterReplaced from error
            raise _busy(error) from error
        except errors.Refused as error:
            self._pending = None
            if error.is_session_gone:
                raise _busy(error) from error
            raise
        except (errors.NotApplied, errors.Unavailable) as error:
            self._pending = None
            raise _busy(error) from error
        # Set this first, so that the commit gets no new number after Ctrl-C.
        self._applied = response.header.revision if response.committed else None
        self._pending = None
        if self._applied is None:
            raise self._conflict(response)
        return self._applied

    @property
    def _cluster(self) -> str | None:
        """The only cluster that the commit is for; None for the client's current cluster."""
        return next(iter(self._clusters), None)

    def _send(self, deadline: float) -> stm_pb2.CommitResponse:
        """Sends the commit under its number, or under a new one if it has none.

        Gives up when the budget is spent, or at the deadline if a node may have received it.
        """
        left = remaining(deadline)
        if self._pending is None:
            began = self._reader.client.engine.begin(
                calls.COMMIT,
                self._request,
                deadline=min(self._budget, left),
                cluster=self._cluster,
            )
            self._pending, self._pid = result_of(began), os.getpid()
            left = remaining(deadline)
        elif self._pending.is_decided:
            raise errors.OutcomeUnknown("its session has expired")
        budget = self._budget if self._budget < left else None
        return result_of(self._pending.send(deadline=left, budget=budget))

    def _unanswered(self, cause: errors.OutcomeUnknown, deadline: float) -> errors.HoldfastError:
        """The error of a commit that was sent and not answered."""
        uncertain = CommitUncertain(cause.summary, cause.attempts, cause.header, self)
        if self._pending is None or not self._pending.is_decided:
            return uncertain
        # Its session has expired, so it can no longer be applied. If a variable that it would have
        # changed is unchanged, it was not applied earlier either.
        try:
            left = remaining(deadline)
            _, found = self._reader.versions(list(self._telling), left, cluster=self._cluster)
        except errors.HoldfastError:
            return uncertain
        if any(now.mod_revision == self._telling[encode(now.key)] for now in found):
            self._pending = None
            return _busy(cause)
        return self._lost(cause)

    def _lost(self, cause: errors.OutcomeUnknown) -> CommitUncertain:
        """The error of a commit whose outcome this process will never learn."""
        self._is_lost = True
        return CommitUncertain(cause.summary, cause.attempts, cause.header)

    def _conflict(self, response: stm_pb2.CommitResponse) -> ConcurrentUpdate:
        allow_pickle, cluster = self._reader.allow_pickle, response.header.cluster_id
        found = (
            from_wire(cluster, conflict.variable, conflict.has_value, allow_pickle)
            for conflict in response.conflicts
        )
        total = response.conflicts_total
        return ConcurrentUpdate(tuple(found), total, response.header.revision)


def _busy(cause: errors.HoldfastError) -> BusyRetry:
    return BusyRetry(f"busy; nothing was committed: {cause}", cause.attempts, cause.header)
