"""Listing objects as they were at one revision.

All items of one listing are from the same revision, even if nodes die. The cluster can read only
its newest revision. So a listing that broke off half-way continues on another node if the revision
has not changed, and otherwise fails.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from holdfast._engine import clock
from holdfast._wire import calls
from holdfast._wire import objects_pb2 as proto
from holdfast.errors import HoldfastError
from holdfast.persistence.backend import Filter, Head
from holdfast.persistence.cluster.link import Link, is_worth_another
from holdfast.persistence.errors import ListingBrokenOff

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator


def list_all(link: Link, wanted: Filter) -> list[Head]:
    """Lists the matching objects. If the stream breaks, tries again, if need be on another node.

    Raises:
        StoreUnavailable: No node answered within the timeout.
    """
    if _is_nothing(wanted):
        return []
    began = clock.monotonic()
    while True:
        try:
            return [_head(found) for part in _parts(link, wanted, 0) for found in part.objects]
        except HoldfastError as error:
            has_passed = clock.monotonic() - began >= link.location.wait
            if has_passed or not is_worth_another(error):
                link.explain(began, error)


def stream_all(link: Link, wanted: Filter) -> Iterator[Head]:
    """Lists the matching objects one by one.

    Raises:
        StoreUnavailable: No node answered within the timeout.
        ListingBrokenOff: The listing broke off half-way, and the store has changed since.
    """
    if _is_nothing(wanted):
        return
    with contextlib.closing(_Listing(link, wanted)) as listing:
        while (part := listing.next()) is not None:
            for found in part.objects:
                listing.handed_out += 1
                listing.last_id = found.id
                yield _head(found)


class _Listing:
    """A running listing."""

    def __init__(self, link: Link, wanted: Filter) -> None:
        self._link = link
        self._wanted = wanted
        self._parts: Generator[proto.ListStoredObjectsResponse, None, None] | None = None
        self._revision = 0
        """The revision of all items returned so far."""
        self.handed_out = 0
        self.last_id = 0
        """The last id that was returned; 0 if there is none."""

    def next(self) -> proto.ListStoredObjectsResponse | None:
        """Returns the next part, or None after the last one.

        If the stream breaks, a new one continues after the last returned item, if need be on
        another node.
        """
        began = clock.monotonic()
        broke: HoldfastError | None = None
        while True:
            if self._parts is None:
                self._parts = _parts(self._link, self._wanted, self.last_id)
            try:
                part = next(self._parts, None)
            except HoldfastError as error:
                has_passed = clock.monotonic() - began >= self._link.location.wait
                if has_passed or not is_worth_another(error):
                    self._link.explain(began, error)
                self._parts, broke = None, error
                continue
            if part is None:
                return None
            if broke and self.handed_out and part.header.revision != self._revision:
                name = self._link.location.name
                raise ListingBrokenOff(name, self.handed_out, str(broke)) from broke
            self._revision = part.header.revision
            return part

    def close(self) -> None:
        """Ends the stream."""
        if self._parts is not None:
            self._parts.close()


def _is_nothing(wanted: Filter) -> bool:
    """Whether the class name is empty. That matches no object, but the cluster would list all."""
    return wanted.class_name == ""


def _parts(
    link: Link, wanted: Filter, after_id: int
) -> Generator[proto.ListStoredObjectsResponse, None, None]:
    request = proto.ListStoredObjectsRequest(
        namespace=link.location.namespace,
        class_name=wanted.class_name or "",
        metadata=wanted.metadata,
        after_id=after_id,
    )
    return link.parts(calls.LIST_STORED_OBJECTS, request)


def _head(found: proto.ObjectRecord) -> Head:
    return Head(found.id, found.class_name, dict(found.metadata), found.body_bytes)
