"""The table of rows, and their names."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from bench.job import VALUE_BYTES

NOT_IN_ETCD = {"save", "load", "objects", "sources", "masters", "locks", "set-holding"}
"""The kinds of work that etcd has no call for."""


class Row(NamedTuple):
    """One kind of work through one interface."""

    work: str
    size: int
    """Bytes for a single value or stored object; otherwise the number of items."""
    interface: str
    tasks: int = 1
    is_secured: bool = False

    @property
    def name(self) -> str:
        """Such as ``watch/100/twisted``, ``get/200/asyncio/64`` or ``secured-set/200/http``."""
        tasks = f"/{self.tasks}" * (self.tasks > 1)
        return f"{'secured-' * self.is_secured}{self.work}/{self.size}/{self.interface}{tasks}"


def each(works: str, sizes: Iterable[int], interfaces: str, tasks: int = 1) -> list[Row]:
    """A row for each combination."""
    return [
        Row(work, size, interface, tasks)
        for size in sizes
        for work in works.split()
        for interface in interfaces.split()
    ]


def secured(rows: list[Row]) -> list[Row]:
    """The same rows on a secured cluster of Holdfast. etcd stays in plain text."""
    return [row._replace(is_secured=True) for row in rows]


def calls(interface: str, *tasks: int) -> list[Row]:
    """Writes and reads of small values."""
    return [row for count in tasks for row in each("set get", [VALUE_BYTES], interface, count)]


GROUPS = {
    "python": calls("asyncio", 1, 64),
    "python-blocking": calls("blocking", 1),
    "python-twisted": calls("twisted", 1, 64),
    "python-sizes": [
        *each("get set", [20_000, 1_000_000], "asyncio"),
        *each("list", [100, 100_000], "asyncio"),
        Row("commit", 2, "blocking"),
        *each("follow-start", [100, 10_000], "asyncio"),
        *each("variables", [100, 10_000], "blocking"),
    ],
    # etcd takes no request of two megabytes.
    "python-writes": each("set-fenced set-expire set-two", [VALUE_BYTES, 500_000], "asyncio http"),
    "delete-prefix": each("delete-prefix", [100, 100_000], "asyncio blocking twisted http command"),
    "python-holding": each("set set-holding", [VALUE_BYTES], "asyncio"),
    "everyday": [
        Row("watch", 10_000, "asyncio"),
        Row("get", VALUE_BYTES, "program"),
        *each("list", [100_000], "asyncio command"),
        *each("lock", [1], "command asyncio"),
        *each("set", [20_000, 1_000_000], "asyncio"),
        Row("update", VALUE_BYTES, "asyncio", 16),
        *calls("asyncio", 64),
    ],
    "features": [
        *each("watch", [100, 10_000], "rust asyncio blocking twisted command"),
        *each("follow follow-start", [100, 10_000], "rust asyncio blocking twisted http command"),
        *each("list", [100, 100_000], "rust asyncio http command"),
        *each("commit", [2, 100], "rust blocking command"),
        *each("transact", [2, 100], "rust blocking"),
        *each("variables", [100, 10_000], "rust blocking command"),
        *each("load save", [VALUE_BYTES, 8_000_000], "rust blocking command"),
        *each("objects", [10, 3_000], "rust blocking command"),
        *each("sources masters locks", [10, 3_000], "rust asyncio http command"),
        *secured(each("get set", [VALUE_BYTES, 1_000_000], "rust asyncio http command")),
    ],
}


def named(names: str) -> list[Row]:
    """The rows of a list of groups and patterns, such as ``python,watch/*/command``."""
    known = [row for group in ("features", *GROUPS) for row in GROUPS[group]]
    rows: list[Row] = []
    for name in names.split(","):
        found = GROUPS.get(name) or [row for row in known if fnmatchcase(row.name, name)]
        if not found:
            listed = " ".join([*GROUPS, *dict.fromkeys(row.name for row in known)])
            raise argparse.ArgumentTypeError(f"no row matches {name}; the names are {listed}")
        rows += found
    return list(dict.fromkeys(rows))
