"""Saving objects that do not fit into one request: staged in pieces, then committed together.

# The model
The pieces are numbered. The cluster acknowledges them in order, each when it is durable. If a
stream breaks or stalls, another one continues with the first unacknowledged piece, if possible on
another node. A piece that arrives twice changes nothing.

``pieces`` plans what to send. Large bodies are sent as chunks, named by their BLAKE3 hashes.
Objects that refer to chunks are sent after all chunks are acknowledged, so every referenced chunk
exists.

# Invariants
- Apart from the records, only pieces in flight are in memory.
- The upload fails if no piece is acknowledged within the store's timeout.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from blake3 import blake3

from holdfast._engine import clock, jitter
from holdfast._engine.engine import Exchange
from holdfast._engine.waiting import result_of
from holdfast._wire import calls
from holdfast._wire import objects_pb2 as proto
from holdfast.errors import Applied, HoldfastError, NotApplied, Unavailable
from holdfast.persistence.cluster.pieces import Chunk, Objects, Queue, plan

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast.persistence.cluster.link import Link
    from holdfast.persistence.record import Record

_SILENCE_MAX = 5.0
"""Seconds without an acknowledgement after which another node is tried: longer than an election,
and longer than a slow disk needs for the pieces in flight."""
_PAUSE_FIRST = 0.02
"""The pause after a stream without acknowledgements, in seconds; doubles each time."""
_PAUSE_MAX = 0.4
_ABANDON_WITHIN = 1.0
"""The timeout for abandoning a failed upload, in seconds. It expires by itself anyway."""

_Stream = Exchange[proto.UploadRequest, proto.UploadResponse]


def upload(link: Link, records: Sequence[tuple[int, Record]]) -> None:
    """Saves all records or none.

    Raises:
        HoldfastError: ``applied`` says whether they may have been saved. With the reason
            ``UNKNOWN_UPLOAD``, the upload has expired and can be repeated.
    """
    opening = proto.OpenUploadRequest(namespace=link.location.namespace)
    opened = link.prepare(calls.OPEN_UPLOAD, opening)
    staging = _Upload(link, opened.upload_id, records)
    try:
        staging.stage()
        staging.commit()
    except HoldfastError as error:
        if error.applied is Applied.NO:
            staging.abandon()
        raise


class _Upload:
    def __init__(self, link: Link, upload_id: int, records: Sequence[tuple[int, Record]]) -> None:
        self._link = link
        self._upload_id = upload_id
        self._records = records
        self._avoid: str | None = None
        self._hashes: dict[int, dict[int, bytes]] = {}
        """The hashes of chunks, by the index of the record and the start of the chunk."""

    def stage(self) -> None:
        bodies, names = plan(self._records)
        self._stage_all(bodies, 0)
        self._stage_all(names, len(bodies))

    def commit(self) -> None:
        request = proto.CommitUploadRequest(
            namespace=self._link.location.namespace,
            upload_id=self._upload_id,
            objects=len(self._records),
        )
        self._link.write(calls.COMMIT_UPLOAD, request)

    def abandon(self) -> None:
        """Tells the cluster that the upload has failed."""
        request = proto.AbandonUploadRequest(
            namespace=self._link.location.namespace, upload_id=self._upload_id
        )
        with suppress(HoldfastError):
            self._link.write(calls.ABANDON_UPLOAD, request, _ABANDON_WITHIN)

    def _stage_all(self, pieces: Sequence[Chunk | Objects], before: int) -> None:
        """Stages pieces until all are acknowledged; ``before`` is the number of earlier pieces."""
        wait = self._link.location.wait
        queue = Queue(pieces, before)
        progress = clock.monotonic()
        pause = _PAUSE_FIRST
        while not queue.is_done:
            answered = queue.answered
            try:
                self._send(queue)
            except Unavailable as error:
                failed = error
            if queue.answered > answered:
                progress, pause = clock.monotonic(), _PAUSE_FIRST
                continue
            if clock.monotonic() - progress + pause > wait:
                summary = (
                    f"Objects.Upload made no progress on any node within {wait:.1f} s: "
                    f"{failed.summary}"
                )
                raise NotApplied(summary, failed.attempts, failed.header) from failed
            time.sleep(pause * jitter.uniform(0.5, 1.0))
            pause = min(2 * pause, _PAUSE_MAX)

    def _send(self, queue: Queue) -> None:
        """Sends the unacknowledged pieces on one stream.

        Raises:
            Unavailable: The stream broke or stalled.
            Refused: For example, the upload has expired, or the cluster is full.
        """
        exchange = self._link.engine.exchange(
            calls.UPLOAD, avoid=self._avoid, cluster=self._link.cluster
        )
        stream: _Stream = result_of(exchange)
        # If this stream breaks, another node is the better choice.
        self._avoid = stream.endpoint
        queue.begin_again()
        try:
            while not queue.is_done:
                while (sending := queue.next()) is not None:
                    # The window bounds what is buffered. If the stream has ended, the next read
                    # says why.
                    stream.send(self._message(*sending))
                response = stream.receive(silence=_SILENCE_MAX).result()
                if response is None or not queue.answer(response.number):
                    what = "ended it" if response is None else f"answered {response.number}"
                    raise Unavailable(f"Objects.Upload: {stream.endpoint} {what} out of order")
        finally:
            stream.cancel()

    def _message(self, number: int, piece: Chunk | Objects) -> proto.UploadRequest:
        request = proto.UploadRequest(
            namespace=self._link.location.namespace,
            upload_id=self._upload_id,
            number=number,
        )
        if isinstance(piece, Chunk):
            chunk = self._records[piece.place][1].body[piece.start : piece.end]
            hashes = self._hashes.setdefault(piece.place, {})
            if piece.start not in hashes:
                hashes[piece.start] = blake3(chunk).digest()
            request.chunk = chunk
            return request
        for place in piece.places:
            id_, record = self._records[place]
            staged = request.objects.objects.add()
            staged.record.id = id_
            staged.record.class_name = record.class_name
            staged.record.metadata.update(record.metadata)
            if piece.has_chunks:
                hashes = self._hashes[place]
                staged.chunks.extend(hashes[start] for start in sorted(hashes))
            else:
                staged.body = record.body
        return request
