"""Stores in the test's namespace."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Callable

import pytest

from holdfast.stm import Store
from tests.support.cluster import Cluster

Stores = Callable[..., Store]


@pytest.fixture
def stores(cluster: Cluster, namespace: str) -> Iterator[Stores]:
    """Creates stores in the test's namespace, each with its own client and session."""
    made: list[Store] = []

    def make(**options: Any) -> Store:
        made.append(Store(cluster.client(namespace=namespace), **options))
        return made[-1]

    yield make
    for store in made:
        store.client.close()


@pytest.fixture
def store(stores: Stores) -> Store:
    return stores()
