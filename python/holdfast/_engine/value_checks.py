"""Checks the arguments of writes of values. Programs count seconds, and the wire milliseconds."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Literal, TypeVar

from holdfast._engine import arguments
from holdfast.errors import BadRequest, Reason

if TYPE_CHECKING:
    from holdfast._wire.state_pb2 import GetStateResponse, StateItem

VALUE_BYTES_MAX = 1 << 20
"""Longest value, in bytes."""
EXPIRE_MIN = 1
"""Shortest lifetime, in seconds."""
EXPIRE_MAX = 3653 * 24 * 3600
"""Longest lifetime, in seconds: ten years with their leap days."""

Record = TypeVar("Record")


def check_size(value: bytes) -> None:
    """Raises ``BadRequest`` for a value that is too long, and might not even reach a node."""
    if len(value) > VALUE_BYTES_MAX:
        message = f"value is {len(value):,} bytes; the limit is {VALUE_BYTES_MAX:,}"
        fields = {"actual": str(len(value)), "allowed": str(VALUE_BYTES_MAX)}
        raise BadRequest(Reason.VALUE_TOO_LARGE, message, fields)


def expire_ms(expire: float | None) -> int:
    """The ``expire_ms`` of a request. The cluster cannot refuse 0, which means "no lifetime".

    Raises:
        TypeError: it is not a number.
        ValueError: it is NaN.
        BadRequest: it is too short or too long.
    """
    if expire is None:
        return 0
    seconds = arguments.seconds("expire", expire)
    if not EXPIRE_MIN <= seconds <= EXPIRE_MAX:
        bounds = f"{EXPIRE_MIN} to {EXPIRE_MAX:,} seconds (ten years), or None for no lifetime"
        raise BadRequest(Reason.OUT_OF_BOUNDS, f"expire is {expire}; it must be {bounds}")
    return math.ceil(seconds * 1000)


def replacing_ms(expire: float | Literal["keep"] | None) -> int:
    """As :func:`expire_ms`, for a write that replaces the lifetime unless it is told to keep it."""
    if expire == "keep":
        return 0
    if isinstance(expire, str):
        raise arguments.wrong("expire", expire, 'a number of seconds, or "keep"')
    return expire_ms(expire)


def check_addend(number: int) -> None:
    """Raises ``BadRequest`` for a number that does not fit into a request."""
    if not -(2**63) <= number < 2**63:
        raise BadRequest(Reason.OUT_OF_BOUNDS, f"number is {number}; it must have 64 bits at most")


def check_prefix(prefix: str) -> None:
    """Raises ``BadRequest`` for a prefix that would delete every value of an object."""
    arguments.check("prefix", prefix, "str")
    if not prefix:
        message = "prefix is empty; to delete all values, remove the object"
        raise BadRequest(Reason.NAME_EMPTY, message, {"field": "prefix"})


def with_remaining(record: Record, read: GetStateResponse | StateItem) -> Record:
    """Gives a record the remaining time of a value, for its property ``remaining``.

    The time is not a field, because programs rely on the fields of public types, and because two
    reads of one value should be equal.
    """
    if read.HasField("remaining_ms"):
        vars(record)["remaining"] = read.remaining_ms / 1000
    return record
