"""The h2 client, configured for Holdfast's nodes and patched in four places.

- Streams continue after a GOAWAY (RFC 9113, 6.8). Unpatched, h2 treats the connection as closed and
  discards pending output (python-hyper/h2, issue 1181).
- Request headers are sent as literals. hpack would compress them in Python for each call.
- Incoming frames are not formatted for h2's unused log.
- hpack's debug log of every header is dropped on the loop's thread. Otherwise that thread could
  block on the lock of a log handler that was interrupted by a signal handler making a call.

If a token is given, every request carries it. Like h2, the client is not thread-safe.
"""

from __future__ import annotations

import functools
import logging
from itertools import starmap
from typing import TYPE_CHECKING, Any

from h2.config import H2Configuration
from h2.connection import ConnectionInputs, H2Connection, H2ConnectionStateMachine
from h2.frame_buffer import FrameBuffer
from h2.settings import SettingCodes, Settings
from hpack import Encoder
from hpack.hpack import encode_integer

from holdfast._engine import loop

if TYPE_CHECKING:
    from h2.events import Event
    from hyperframe.frame import Frame

STREAM_WINDOW_BYTES = 2 << 20
"""Flow-control window of one response, in bytes. A page of values, each up to 1 MiB, fits without a
window update."""
CONNECTION_WINDOW_BYTES = 8 << 20
"""Flow-control window of a whole connection, in bytes."""
FRAME_BYTES_MAX = 1 << 20
"""Largest accepted frame, in bytes."""
HEADERS_BYTES_MAX = 64 << 10
"""Largest accepted header list, in bytes. A status with details takes a few hundred."""

for _name in ("hpack.hpack", "hpack.table"):
    logging.getLogger(_name).addFilter(lambda _: not loop.is_current())


class H2Client(H2Connection):
    """The patched h2 connection."""

    def __init__(self, token: str | None = None) -> None:
        # Outgoing headers are valid by construction, and incoming ones are only looked up by name.
        super().__init__(
            H2Configuration(
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
            )
        )
        self.state_machine = _StateMachine()
        self.incoming_buffer = _Frames()
        self.encoder = _Literals(token)
        self.local_settings = Settings(
            client=True,
            initial_values={
                SettingCodes.ENABLE_PUSH: 0,
                SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
                SettingCodes.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
                SettingCodes.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
            },
        )
        # h2 applies only changes of settings, not initial values.
        self.max_inbound_frame_size = FRAME_BYTES_MAX
        self.decoder.max_header_list_size = HEADERS_BYTES_MAX

    @property
    def is_inside_frame(self) -> bool:
        """Whether only a part of the latest frame has arrived."""
        return bool(self.incoming_buffer._data)

    def initiate_connection(self) -> None:
        """Starts the connection and opens its full window."""
        super().initiate_connection()
        room = CONNECTION_WINDOW_BYTES - self.inbound_flow_control_window
        self.increment_flow_control_window(room)

    def send_part(self, stream_id: int, data: memoryview, *, is_last: bool) -> None:
        """As ``send_data``, for data that fits into the windows but may need several frames."""
        size = self.max_outbound_frame_size
        while len(data) > size:
            self.send_data(stream_id, data[:size])
            data = data[size:]
        if data or is_last:
            self.send_data(stream_id, data, end_stream=is_last)

    def clear_outbound_data_buffer(self) -> None:
        """Called on GOAWAY. Keeps pending output, because its streams continue."""


class _Literals(Encoder):
    """Encodes fields without the table, and adds any token. hpack would log what it encodes."""

    def __init__(self, token: str | None) -> None:
        super().__init__()
        self._token = _literal(b"authorization", f"Bearer {token}".encode()) if token else b""

    def encode(self, headers: Any, huffman: bool = True) -> bytes:
        resizing = super().encode((), huffman) if self.header_table.resized else b""
        return b"".join([resizing, *starmap(_cached_literal, headers), self._token])


def _literal(name: bytes, value: bytes) -> bytes:
    """A field that is never indexed (RFC 7541, 6.2.3)."""
    return b"".join(
        [b"\x10", encode_integer(len(name), 7), name, encode_integer(len(value), 7), value]
    )


_cached_literal = functools.lru_cache(maxsize=256)(_literal)


class _StateMachine(H2ConnectionStateMachine):
    """A connection state machine that stays open after a GOAWAY."""

    def process_input(self, input_: ConnectionInputs) -> list[Event]:
        if input_ == ConnectionInputs.RECV_GOAWAY:
            return []
        return super().process_input(input_)


class _Frames(FrameBuffer):
    """A frame buffer whose frames are not formatted for h2's log.

    h2 formats every frame's data in hexadecimal even without a log. That takes two thirds of the
    CPU time of a download.
    """

    def __next__(self) -> Frame:
        frame = super().__next__()
        frame.serialize_body = bytes  # type: ignore[method-assign] # what repr() shows
        return frame
