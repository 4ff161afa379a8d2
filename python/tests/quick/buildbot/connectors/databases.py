"""Buildbot's database connectors, set up as in a master but without the rest of it."""

from __future__ import annotations

import contextlib
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from buildbot.config.master import DBConfig, MasterConfig
from buildbot.db import enginestrategy
from buildbot.db.connector import DBConnector
from buildbot.db.model import Model
from buildbot.process.cache import CacheManager
from buildbot.util.service import MasterService
from twisted.internet import reactor as real_reactor
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.threads import blockingCallFromThread

from tests.support.scale import HANG


class Reactor:
    """Twisted's reactor, on a separate thread. A process can run only one, and only once."""

    _is_running = False

    @classmethod
    def start(cls) -> None:
        """Starts the reactor if necessary. It runs until the process exits."""
        if not cls._is_running:
            cls._is_running = True
            run = threading.Thread(target=real_reactor.run, args=(False,), daemon=True)
            run.start()

    @staticmethod
    def wait(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Calls a function on the reactor's thread; returns its result or raises its error."""

        def call() -> Deferred[Any]:
            return maybeDeferred(function, *args, **kwargs).addTimeout(HANG, real_reactor)

        return blockingCallFromThread(real_reactor, call)


class Master(MasterService):
    """The parts of a master that the connectors need."""

    def __init__(self, directory: Path, template: Path, name: str, reactor: Any) -> None:
        super().__init__()
        self.reactor = reactor
        self.name = name
        self.caches = CacheManager()
        self.config = MasterConfig()
        self.config.db = DBConfig(f"sqlite:///{directory / name}.sqlite")
        shutil.copy(template, directory / f"{name}.sqlite")
        self.db = DBConnector(str(directory))

    async def set_up(self) -> None:
        """Opens the database."""
        await self.db.set_master(self)
        await self.db.setup(check_version=False)


@pytest.fixture(scope="session")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty database with all tables. Creating them takes a second; copying is faster."""
    path = tmp_path_factory.mktemp("template") / "state.sqlite"
    engine = enginestrategy.create_engine(f"sqlite:///{path}", basedir=str(path.parent))
    Model.metadata.create_all(engine)
    engine.dispose()
    return path


@contextlib.contextmanager
def running_master(directory: Path, template: Path, name: str = "m") -> Iterator[Master]:
    """A master whose connectors work on the running reactor."""
    Reactor.start()
    master = Master(directory, template, name, real_reactor)
    Reactor.wait(lambda: Deferred.fromCoroutine(master.set_up()))
    try:
        yield master
    finally:
        Reactor.wait(master.db.pool.stop)


@pytest.fixture
def master(tmp_path: Path, template: Path) -> Iterator[Master]:
    """A running master with an empty database."""
    with running_master(tmp_path, template) as one:
        yield one


def rows(master: Master, table: Any) -> list[tuple[Any, ...]]:
    """All rows of a table of the master's database."""
    with master.db.pool.engine.connect() as connection:
        return sorted(tuple(row) for row in connection.execute(sa.select(table)))


def insert(master: Master, table: Any, **values: Any) -> None:
    """Puts a row into a table of the master's database."""
    with master.db.pool.engine.begin() as connection:
        connection.execute(table.insert().values(**values))
