"""The ports and the environment for the cluster that a page starts with ``holdfast up``."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from tests.support.cluster import NO_ELECTIONS, data_directory, isolated, run_holdfast
from tests.support.ports import reserved

_OFFSETS = [0, 1, 10, 11, 20, 21]
"""The ports of three local nodes, from the base port."""


class Planned(NamedTuple):
    """A local cluster that is not started yet."""

    endpoints: list[str]
    environment: dict[str, str]


@contextlib.contextmanager
def planned_cluster(elections: Mapping[str, str] = NO_ELECTIONS) -> Iterator[Planned]:
    """Reserves the ports, and stops the cluster afterwards."""
    with reserved(_OFFSETS) as ports, data_directory() as directory:
        environment = isolated(directory, elections)
        try:
            yield Planned([f"127.0.0.1:{port}" for port in ports[::2]], environment)
        finally:
            run_holdfast(environment, "down")
