"""The endpoints of one cluster, and which of them to try next.

The client uses the first cluster that answers. It switches when another cluster has replaced that
one: most configured endpoints belong to the new cluster, at least one of them belonged to the old
one, and the old one answers nowhere. While the old cluster may merely be unreachable, the client
stays with it.

Invariants:
- A leader hint from an older term never replaces one from a newer term.
- Answers from other clusters are discarded, because sessions, ids and revisions are only meaningful
  within one cluster.
- A client never returns to a cluster that it has left. So it does not hop between two clusters that
  share an address, for example behind a load balancer.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import TYPE_CHECKING

from holdfast._engine.cluster_id import EndpointCheck
from holdfast._engine.credential import Credential, unusable
from holdfast._engine.endpoint import Endpoint
from holdfast._engine.hedge import Latencies
from holdfast._engine.told import Told, ids_of
from holdfast.errors import other_cluster

if TYPE_CHECKING:
    from collections.abc import Sequence

    from google.protobuf.message import Message

    from holdfast._engine.answer import Answer
    from holdfast._engine.loop import Loop
    from holdfast.errors import Header

log = logging.getLogger("holdfast")

_ENDPOINTS_MAX = 64
"""Most endpoints remembered. A cluster has only a few nodes, so more endpoints mean that nodes come
and go. Learned endpoints that no longer answer are then replaced."""
_LEFT_MAX = 64
"""Most former clusters remembered: more than a test environment creates in a day."""


class ForeignClusterError(Exception):
    """An answer came from a node of another cluster."""


class Pool:
    """The endpoints of one cluster. Loop thread only, except for :meth:`is_astray`.

    Args:
        loop: runs the connections.
        addresses: the configured endpoints; if empty, those in the credential file.
        parent: after a fork, the parent process's pool, whose ids are still in use.
        credential: the path of the credential file; None for plain text.
    """

    def __init__(
        self,
        loop: Loop,
        addresses: Sequence[str],
        parent: Pool | None = None,
        credential: str | None = None,
    ) -> None:
        self.loop = loop
        self.cluster = ""
        """The cluster that the client talks to; empty until a node has answered."""
        self.told: Told | None = None
        """The ids that the cluster has returned; None unless it has replaced another cluster."""
        self.token_changes = 0
        """How often the token in the credential file has changed."""
        self.latencies = Latencies()
        self._path = credential
        self._credential: Credential | None = None
        self._follows_file = not addresses
        self._endpoints: list[Endpoint] = []
        self._leader: str | None = None
        self._leader_term = 0
        self._last_good: str | None = None
        self._left: deque[str] = deque(maxlen=_LEFT_MAX)
        # Endpoints that answered for another cluster and have not been logged yet.
        self._strangers: list[Endpoint] = []
        self.endpoint_check = EndpointCheck(self)
        if parent is not None:
            self.cluster, self.told, self._left = parent.cluster, parent.told, parent._left
        for address in addresses:
            self._add(address, is_learned=False)

    def in_order(self) -> list[Endpoint]:
        """All endpoints, in the order to try them.

        The leader is first, then the last endpoint that served a call, then the others as
        configured. Endpoints that failed recently are last.
        """
        return sorted(
            self._endpoints,
            key=lambda endpoint: (
                endpoint.is_avoided,
                endpoint.address != self._leader,
                endpoint.address != self._last_good,
            ),
        )

    def best(self) -> Endpoint | None:
        """The leader if it is known, connected and not avoided. This saves sorting."""
        leader = self._leader
        for endpoint in self._endpoints:
            if endpoint.address == leader:
                return endpoint if endpoint.link is not None and not endpoint.is_avoided else None
        return None

    def faults(self) -> dict[str, str] | None:
        """The fault of each endpoint if all are unusable; otherwise None.

        Raises:
            AccessDenied: the endpoints are those of a credential file, which cannot be used.
        """
        if self._follows_file and all(endpoint.fault for endpoint in self._endpoints):
            self._read_credential()
        faults = {e.address: e.fault for e in self._endpoints if e.fault is not None}
        return faults if len(faults) == len(self._endpoints) else None

    def at(self, address: str) -> Endpoint:
        """The endpoint of this address, known or not."""
        for endpoint in self._endpoints:
            if endpoint.address == address:
                return endpoint
        return Endpoint(self.loop, address, self._read_credential, is_learned=True)

    def configured(self) -> list[Endpoint]:
        """The endpoints that were not learned."""
        return [endpoint for endpoint in self._endpoints if not endpoint.is_learned]

    def answered(self) -> Endpoint | None:
        """An endpoint where the client's cluster has answered."""
        there = (one for one in self._endpoints if one.cluster and one.cluster == self.cluster)
        return next(there, None)

    def forget_cluster(self) -> None:
        """Lets the next answer choose the client's cluster again."""
        self.cluster = ""

    def observe(self, source: Endpoint, header: Header, *, has_answered: bool) -> None:
        """Records a node's response header, and whether the node carried out the call.

        Raises:
            ForeignClusterError: it is a node of another cluster.
        """
        if header.cluster_id:
            if header.cluster_id != self.cluster:
                self._take_in(source, header.cluster_id)
            source.cluster = source.own_cluster = header.cluster_id
            if self._strangers:
                self._complain()
        if has_answered:
            self._last_good = source.address
        if header.term >= self._leader_term and header.leader_endpoint:
            self._add(header.leader_endpoint, is_learned=True)
            self._leader = header.leader_endpoint
            self._leader_term = header.term

    def hear(self, source: Endpoint, said: Answer) -> Answer:
        """Records a node's answer to a failed call, and reinterprets it if the node is foreign."""
        if said.header is not None:
            try:
                self.observe(source, said.header, has_answered=False)
            except ForeignClusterError as error:
                return said.in_foreign_cluster(str(error))
        return said

    def close(self) -> None:
        """Closes all connections; later calls make new ones."""
        for endpoint in list(self._endpoints):
            endpoint.close()

    def is_astray(self, cluster: str | None) -> bool:
        """Whether a call bound to this cluster can never be carried out."""
        return bool(cluster and self.cluster) and cluster != self.cluster

    def cluster_of(self, request: Message, cluster: str | None = None) -> str | None:
        """The only cluster that may serve a request; None for the client's current one.

        That is ``cluster`` if given, or else the current cluster if the request carries ids.

        Raises:
            OtherCluster: its ids come from a cluster that was replaced, as far as ``told`` can
                tell.
        """
        ids = ids_of(request)
        if self.told is not None and not self.told.has(ids):
            raise other_cluster(self._left[-1], self.cluster)
        if cluster or not ids:
            return cluster
        return self.cluster or None

    def _read_credential(self) -> Credential | None:
        """Reads the credential file and applies any changes."""
        if self._path is None:
            return None
        credential = Credential.read(self._path)
        if self._follows_file and not credential.endpoints:
            raise unusable(self._path, "it has no endpoints, and no others were given")
        before, self._credential = self._credential, credential
        if before is not None and before.token != credential.token:
            self.token_changes += 1
        if self._follows_file:
            for endpoint in self._endpoints:
                endpoint.is_learned = endpoint.address not in credential.endpoints
            for address in credential.endpoints:
                self._add(address, is_learned=False)
        return credential

    def _take_in(self, source: Endpoint, cluster: str) -> None:
        """Handles an answer from a cluster other than the client's."""
        is_new, source.cluster = cluster != source.cluster, cluster
        if not self.cluster:
            self.cluster = cluster
        elif self._is_replaced_by(cluster):
            self._change_over(cluster)
        else:
            source.mark_bad()
            if is_new:
                self._strangers.append(source)
            raise ForeignClusterError(self._belonging(source))

    def _complain(self) -> None:
        """Warns about endpoints of another cluster, now that the client's is known to be alive."""
        for source in self._strangers:
            what = self._belonging(source)
            log.warning("%s %s; use endpoints of one cluster only", source.address, what)
        self._strangers.clear()

    def _belonging(self, source: Endpoint) -> str:
        return f"belongs to cluster {source.cluster}, but this client uses cluster {self.cluster}"

    def _is_replaced_by(self, cluster: str) -> bool:
        """Whether ``cluster`` has replaced the client's cluster."""
        family = cluster.split("-")[3:]
        if family and family == self.cluster.split("-")[3:]:
            # One was recovered from the other. The recovered one has the higher id.
            return cluster > self.cluster and cluster not in self._left
        there = [endpoint for endpoint in self._endpoints if endpoint.cluster == cluster]
        configured = [endpoint for endpoint in self._endpoints if not endpoint.is_learned]
        return (
            cluster not in self._left
            and any(endpoint.own_cluster == self.cluster for endpoint in there)
            # Without a majority, the rest might be a quorum that is briefly unreachable.
            and 2 * sum(endpoint in there for endpoint in configured) > len(configured)
            and all(endpoint in there or endpoint.is_avoided for endpoint in self._endpoints)
        )

    def _change_over(self, cluster: str) -> None:
        log.warning("cluster %s has replaced cluster %s; switching to it", cluster, self.cluster)
        self._left.append(self.cluster)
        self._strangers.clear()
        self.cluster, self.told = cluster, Told()
        self._leader, self._leader_term, self._last_good = None, 0, None
        for endpoint in self._endpoints:
            if endpoint.cluster == cluster:
                endpoint.mark_good()

    def _add(self, address: str, *, is_learned: bool) -> None:
        if any(endpoint.address == address for endpoint in self._endpoints):
            return
        if len(self._endpoints) >= _ENDPOINTS_MAX:
            learned = [endpoint for endpoint in self._endpoints if endpoint.is_learned]
            if not learned and is_learned:
                return
            # Evict a stale learned endpoint, or else the oldest learned one. Configured ones stay.
            stale = [endpoint for endpoint in learned if endpoint.is_avoided] or learned
            for endpoint in stale[:1]:
                self._endpoints.remove(endpoint)
                endpoint.close()
        added = Endpoint(self.loop, address, self._read_credential, is_learned=is_learned)
        if not is_learned:
            added.own_cluster = self.cluster
        self._endpoints.append(added)
