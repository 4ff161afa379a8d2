"""The endpoints of one cluster, and which of them to try next.

The client uses the first cluster that answers. It switches when another cluster has replaced that
one: most configured endpoints belong to the new cluster, at least one of them belonged to the old
one, and the old one answers nowhere. While the old cluster may merely be unreachable, the client
stays with it.

Invariants:
- Calls use a learned address, even the leader's, only after ``discovery`` has confirmed it.
- A leader hint from an older term never replaces one from a newer term.
- Answers from other clusters are discarded, because sessions, ids and revisions are only meaningful
  within one cluster.
- A client never returns to a cluster that it has left. So it does not hop between two clusters that
  share an address, for example behind a load balancer.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import TYPE_CHECKING, Callable

from holdfast._engine.cluster_id import EndpointCheck
from holdfast._engine.credential import Credential, unusable
from holdfast._engine.discovery import Discovery
from holdfast._engine.endpoint import Endpoint
from holdfast._engine.hedge import Latencies
from holdfast._engine.level import Levels
from holdfast._engine.told import Told, ids_of
from holdfast.errors import other_cluster

if TYPE_CHECKING:
    from collections.abc import Sequence

    from google.protobuf.message import Message

    from holdfast._engine.answer import Answer
    from holdfast._engine.loop import Loop
    from holdfast._wire.cluster_pb2 import ListMembersResponse
    from holdfast._wire.common_pb2 import ResponseHeader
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
    """The endpoints of one cluster. Loop thread only, except for :meth:`is_other_cluster`.

    Args:
        loop: runs the connections.
        addresses: the configured endpoints; if empty, those in the credential file.
        parent: after a fork, the parent process's pool, whose ids and nodes are still in use.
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
        self.levels = Levels()
        self._path = credential
        self._credential: Credential | None = None
        self._follows_file = not addresses
        self._endpoints: list[Endpoint] = []
        self._leader: str | None = None
        self._leader_term = 0
        self._last_good: str | None = None
        # The addresses that the members advertise, and the configured ones of former members.
        self._members: set[str] = set()
        self._removed: set[str] = set()
        self._discovery: Discovery | None = None
        self._left: deque[str] = deque(maxlen=_LEFT_MAX)
        # Endpoints that answered for another cluster and have not been logged yet.
        self._strangers: list[Endpoint] = []
        self.endpoint_check = EndpointCheck(self)
        if parent is not None:
            self.cluster, self.told, self._left = parent.cluster, parent.told, parent._left
        for address in addresses:
            self._add(address, is_learned=False)
        for endpoint in parent._endpoints if parent is not None else ():
            if endpoint.is_learned:
                self.note_confirmed(endpoint.address)

    @property
    def is_discovering(self) -> bool:
        """Whether an answer has started the search for the other nodes."""
        return self._discovery is not None

    def in_order(self) -> list[Endpoint]:
        """All endpoints, in the order to try them.

        The leader is first, then the configured endpoints, then the learned ones. In each class,
        the last one that served a call is first. Removed nodes and recent failures are last.
        """
        return sorted(
            self._endpoints,
            key=lambda endpoint: (
                endpoint.is_avoided,
                endpoint.address != self._leader,
                self.rank(endpoint),
                endpoint.address != self._last_good,
            ),
        )

    def rank(self, endpoint: Endpoint) -> int:
        """0 for the leader and configured endpoints, 1 for learned ones, 2 for removed nodes."""
        if endpoint.address == self._leader:
            return 0
        return 2 if endpoint.address in self._removed else int(endpoint.is_learned)

    def first(self) -> Endpoint | None:
        """The endpoint to try first; None if there is none."""
        return self.best() or next(iter(self.in_order()), None)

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
        if self._follows_file and all(endpoint.fault for endpoint in self.configured()):
            self._read_credential()
        faults = {}
        for endpoint in self._endpoints:
            if endpoint.fault is None:
                return None
            faults[endpoint.address] = endpoint.fault
        return faults

    def at(self, address: str) -> Endpoint:
        """The endpoint of this address, known or not."""
        for endpoint in self._endpoints:
            if endpoint.address == address:
                return endpoint
        return Endpoint(self.loop, address, self._read_credential, is_learned=True)

    def temporary(self, address: str) -> Endpoint:
        """A separate endpoint, which the caller must close. Connecting does not affect the pool."""

        def credential() -> Credential | None:
            return None if self._path is None else Credential.read(self._path)

        return Endpoint(self.loop, address, credential, is_learned=True)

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
        self._forget_members()

    def observe(
        self, source: Endpoint, header: Header | ResponseHeader, *, has_answered: bool
    ) -> None:
        """Records a node's response header, and whether the node carried out the call.

        Raises:
            ForeignClusterError: it is a node of another cluster.
        """
        if cluster := header.cluster_id:
            if cluster != self.cluster:
                self._take_in(source, cluster)
            source.cluster = source.own_cluster = cluster
            if self._strangers:
                self._complain()
        if has_answered:
            self._last_good = source.address
        self.note_leader(header)
        if self._discovery is None and self.cluster:
            self._discovery = Discovery(self)
            self._probe()
            self.refresh()

    def note_leader(self, header: Header | ResponseHeader) -> None:
        """Records the leader that a header names, unless the header is outdated or foreign."""
        named = header.leader_endpoint, header.term
        if named == (self._leader, self._leader_term) or header.term < self._leader_term:
            return
        if header.leader_endpoint and header.cluster_id == self.cluster:
            self._leader, self._leader_term = named
            self._probe(urgent=self._leader)
            self.refresh()

    def note_members(self, listed: ListMembersResponse) -> bool:
        """Records a node's list of members. Returns whether that node is up to date."""
        self.note_leader(listed.header)
        members = {member.client_endpoint for member in listed.members[:_ENDPOINTS_MAX]}
        is_current = listed.header.leader_id != 0 and listed.header.term >= self._leader_term
        if is_current:
            configured = {endpoint.address for endpoint in self.configured()}
            self._removed = ((self._removed | self._members) & configured) - members
            self._members = members
            self._drop_learned(lambda one: one.address not in (*members, self._leader))
        elif len(self._members) < _ENDPOINTS_MAX:
            self._members |= members
        self._probe()
        return is_current

    def note_confirmed(self, address: str) -> None:
        """Lets calls use an address at which the client's cluster has answered."""
        self._add(address, is_learned=True)

    def refresh(self) -> None:
        """Asks for the members in the background, because they may have changed."""
        if self._discovery is not None:
            self._discovery.refresh()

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
        self._stop_discovery()
        for endpoint in list(self._endpoints):
            endpoint.close()

    def is_other_cluster(self, cluster: str | None) -> bool:
        """Whether a call bound to this cluster can never be carried out."""
        return bool(cluster and self.cluster) and cluster != self.cluster

    def cluster_of(self, request: Message, cluster: str | None = None) -> str | None:
        """The only cluster that may serve a request; None for the client's current one.

        That is ``cluster`` if given, or else the current cluster if the request carries ids.

        Raises:
            OtherCluster: its ids come from a cluster that was replaced, as far as ``told`` can
                tell.
        """
        if cluster and self.told is None:
            return cluster
        ids = ids_of(request)
        if self.told is not None and not self.told.has(ids):
            raise other_cluster(self._left[-1], self.cluster)
        if cluster or not ids:
            return cluster
        return self.cluster or None

    def check_revisions(self, revisions: Sequence[int]) -> None:
        """Raises ``OtherCluster`` for a revision of a replaced cluster, if ``told`` can tell."""
        if self.told is not None and not all(map(self.told.reaches, revisions)):
            raise other_cluster(self._left[-1], self.cluster)

    def _probe(self, urgent: str | None = None) -> None:
        if self._discovery is not None:
            named = {address for address in (*self._members, self._leader) if address}
            self._discovery.probe(named - {one.address for one in self._endpoints}, urgent)

    def _stop_discovery(self) -> None:
        discovery, self._discovery = self._discovery, None
        if discovery is not None:
            discovery.stop()

    def _forget_members(self) -> None:
        """Forgets the nodes of the cluster that the client has just left."""
        self._stop_discovery()
        self._leader, self._leader_term, self._last_good = None, 0, None
        self._members, self._removed = set(), set()
        self._drop_learned(lambda one: not self.cluster or one.cluster != self.cluster)

    def _drop_learned(self, is_gone: Callable[[Endpoint], bool]) -> None:
        gone = [one for one in self._endpoints if one.is_learned and is_gone(one)]
        self._endpoints = [one for one in self._endpoints if one not in gone]
        for endpoint in gone:
            endpoint.close()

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
            own = self.answered()
            # Without a connection, that node may belong to the other cluster by now.
            if not self.endpoint_check.is_certain and own is not None and own.link is not None:
                self.endpoint_check.note(own, source)
            elif is_new:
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
        self._forget_members()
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
        added.own_cluster = self.cluster
        self._endpoints.append(added)
