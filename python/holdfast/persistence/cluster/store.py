"""The store on a cluster."""

from __future__ import annotations

import builtins
import functools
from collections.abc import Iterator
from typing import Any, Callable

from holdfast._engine import clock
from holdfast._wire import calls
from holdfast._wire import objects_pb2 as proto
from holdfast.errors import BadRequest, HoldfastError
from holdfast.persistence.backend import Backend, Filter, Head
from holdfast.persistence.cluster import listing, load, save
from holdfast.persistence.cluster.link import Home, Link
from holdfast.persistence.cluster.location import Location
from holdfast.persistence.errors import StoreError, StoreRefused
from holdfast.persistence.objects import ObjectStore
from holdfast.persistence.per_process import PerProcess
from holdfast.persistence.record import Record, Stored
from holdfast.persistence.uri import Uri


class ClusterStore(ObjectStore):
    """A store of objects on a cluster.

    While the cluster cannot be reached, calls wait. They raise
    :class:`~holdfast.persistence.StoreUnavailable` after 60 s without progress, or as the URI says.

    Saves and removals inherit fences as a client's writes do. They raise
    :class:`~holdfast.persistence.StoreRefused` once such a claim or lock has ended.

    Args:
        uri: ``holdfast://HOST:PORT[,HOST:PORT…]/NAMESPACE``. The default port is 7480, the default
            namespace ``default``. One reachable node is enough; the client learns the others.
            A slash without a namespace is refused.
            Parameters: ``peers=HOST:PORT,…`` further nodes; ``timeout_s=SECONDS`` how long calls
            wait for the cluster.
            For a secured cluster: ``holdfast+tls://[HOST:PORT,…]/NAMESPACE[?credential=PATH]``. The
            default file is ``HOLDFAST_CREDENTIAL``, and the default hosts are those in the file.
            The default namespace is the only one of the credential, if it has only one.
        options: See :class:`~holdfast.persistence.objects.ObjectStore`.

    Raises:
        BadUri: The message says what is wrong. An unreachable host is reported by the first call.
    """

    def __init__(self, uri: str | Uri, **options: Any) -> None:
        self.url = uri if isinstance(uri, Uri) else Uri.parse(uri)
        location = Location.of(self.url)
        super().__init__(backend(location.name, location), **options)


def backend(name: str, location: Location | StoreError) -> Backend:
    """Creates the backend on a cluster.

    Args:
        name: The name of the store in messages.
        location: Where it is, or the error that each call raises.
    """
    return _Cluster(name, location)


def _link(location: Location | StoreError, home: Home) -> Link:
    if isinstance(location, StoreError):
        raise location
    try:
        return Link(location, home)
    except BadRequest as error:
        raise StoreRefused(location.name, error.reason, error.message) from error


class _Cluster:
    def __init__(self, name: str, location: Location | StoreError) -> None:
        self.name = name
        self._home = Home()
        self._links = PerProcess(functools.partial(_link, location, self._home))

    @property
    def identity(self) -> str:
        return f"cluster {self._home.cluster}, namespace {self._links.get().location.namespace}"

    def lease(self, count: int) -> builtins.list[int]:
        return save.lease(self._links.get(), count)

    def reserve(self, count: int) -> None:
        save.reserve(self._links.get(), count)

    def put(self, records: builtins.list[tuple[int, Record]]) -> None:
        save.save(self._links.get(), records)

    def fetch(self, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored]:
        return load.load(self._links.get(), root, is_here)

    def missing(self, ids: set[int]) -> set[int]:
        return load.missing(self._links.get(), ids)

    def remove(self, id_: int) -> None:
        link = self._links.get()
        request = proto.RemoveObjectsRequest(namespace=link.location.namespace, ids=[id_])
        began = clock.monotonic()
        try:
            link.write(calls.REMOVE_OBJECTS, request)
        except HoldfastError as error:
            link.explain(began, error)

    def list(self, wanted: Filter) -> builtins.list[Head]:
        return listing.list_all(self._links.get(), wanted)

    def heads(self, wanted: Filter) -> Iterator[Head]:
        return listing.stream_all(self._links.get(), wanted)
