"""Saving objects: ids first, then one request, or an upload if that would be too large."""

from __future__ import annotations

from holdfast._engine import clock
from holdfast._wire import calls
from holdfast._wire import objects_pb2 as proto
from holdfast.errors import HoldfastError, Reason, Refused
from holdfast.persistence.cluster.link import Link
from holdfast.persistence.cluster.pieces import BYTES_MAX, OBJECTS_MAX
from holdfast.persistence.cluster.upload import upload
from holdfast.persistence.record import Record

_BLOCK = 256
"""The lowest number of ids to lease at a time, so that few saves need a lease."""
_LEASE_MAX = 65_536
"""The highest number of ids in one lease."""
_UPLOADS_MAX = 3
"""The number of attempts if an upload expires while the cluster cannot be reached."""


def lease(link: Link, count: int) -> list[int]:
    """Returns this many new ids.

    Raises:
        StoreUnavailable: No ids were leased, or they are lost.
    """
    ids: list[int] = []
    while len(ids) < count:
        wanted = min(count - len(ids), _LEASE_MAX)
        taken = link.ids.take(wanted)
        if taken is None:
            block = _lease_block(link, max(wanted, _BLOCK))
            taken = list(block[:wanted])
            link.ids.keep(block[wanted:])
        ids += taken
    return ids


def reserve(link: Link, count: int) -> None:
    """Leases ids for later saves.

    Raises:
        StoreUnavailable: See :func:`lease`.
    """
    while count > 0:
        block = _lease_block(link, min(count, _LEASE_MAX))
        link.ids.keep(block)
        count -= len(block)


def save(link: Link, records: list[tuple[int, Record]]) -> None:
    """Saves all records or none.

    Raises:
        StoreUnavailable: ``applied`` says whether they may have been saved.
        UnissuedId: The cluster never issued one of the ids.
        StoreRefused: For example, the cluster is full.
    """
    size = sum(record.request_bytes for _, record in records)
    began = clock.monotonic()
    try:
        if len(records) <= OBJECTS_MAX and size <= BYTES_MAX:
            _save_small(link, records)
        else:
            _save_large(link, records)
    except HoldfastError as error:
        link.explain(began, error)


def _lease_block(link: Link, count: int) -> range:
    request = proto.LeaseIdsRequest(namespace=link.location.namespace, count=count)
    began = clock.monotonic()
    try:
        leased = link.prepare(calls.LEASE_IDS, request)
    except HoldfastError as error:
        link.explain(began, error)
    return range(leased.first_id, leased.first_id + leased.count)


def _save_small(link: Link, records: list[tuple[int, Record]]) -> None:
    request = proto.SaveObjectsRequest(namespace=link.location.namespace)
    for id_, record in records:
        saved = request.objects.add(body=record.body)
        saved.record.id = id_
        saved.record.class_name = record.class_name
        saved.record.metadata.update(record.metadata)
    link.write(calls.SAVE_OBJECTS, request)


def _save_large(link: Link, records: list[tuple[int, Record]]) -> None:
    for _ in range(_UPLOADS_MAX - 1):
        try:
            return upload(link, records)
        except Refused as refusal:
            # The upload expired on the cluster, and none of its objects will be saved.
            if refusal.reason != Reason.UNKNOWN_UPLOAD:
                raise
    return upload(link, records)
