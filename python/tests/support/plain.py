"""Checks for plain ints: yaml, marshal, xmlrpc and ``type(x) is int`` refuse subclasses."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator


def ints_in(got: object) -> Iterator[int]:
    """Yields all ints in a result, however it is nested."""
    if isinstance(got, int):
        yield got
    elif dataclasses.is_dataclass(got):
        for field in dataclasses.fields(got):
            yield from ints_in(getattr(got, field.name))
    elif isinstance(got, (list, tuple)):
        for one in got:
            yield from ints_in(one)
    elif isinstance(got, Exception):
        yield from ints_in(list(vars(got).values()))


def check_plain(*got: object) -> None:
    """Asserts that each of these contains ints, and only plain ones."""
    for one in got:
        types = {type(found) for found in ints_in(one)} - {bool}
        assert types == {int}, one
