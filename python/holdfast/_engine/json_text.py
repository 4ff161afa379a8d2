"""Values as JSON text.

These functions run on the caller's thread, so a value may be changed once a call has begun, and a
large one delays no renewal.
"""

from __future__ import annotations

import json
from typing import Any, Callable, TypeVar

T = TypeVar("T")

_decode_start = json.JSONDecoder().raw_decode


class _NoDefault:
    def __repr__(self) -> str:
        return "NO_DEFAULT"


NO_DEFAULT = _NoDefault()
"""Marks a default that was not given; None is a value."""


def encode(key: str, value: object) -> bytes:
    """The bytes that Buildbot writes. Refuses NaN and the infinities, which are not JSON."""
    try:
        return json.dumps(value, allow_nan=False).encode("ascii")
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(f"the value for {key!r} cannot be written as JSON: {error}") from error


def decode(key: str, stored: bytes | None, default: object = NO_DEFAULT) -> Any:
    """The value of stored bytes. Without bytes, returns the default or raises ``KeyError``."""
    if stored is None:
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default
    try:
        # For a small value, `json.loads` spends most of its time on the blanks around it.
        text = stored.decode("utf-8").strip(" \t\n\r")
        value, end = _decode_start(text)
        if end < len(text):
            raise json.JSONDecodeError("Extra data", text, end)
    except (ValueError, RecursionError) as error:
        raise TypeError(f"the value of {key!r} is not JSON: {error}") from error
    return value


def decoding(key: str, change: Callable[[Any], T], default: object) -> Callable[[bytes | None], T]:
    """Lets ``change`` take stored bytes. Each of its runs gets a new copy of the default."""
    initial = None if default is NO_DEFAULT else encode(key, default)
    return lambda stored: change(decode(key, initial if stored is None else stored))
