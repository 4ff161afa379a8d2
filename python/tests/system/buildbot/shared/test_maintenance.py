"""Planned work loses nothing: ``upgrade-master`` beside running masters, and leaving Holdfast."""

from __future__ import annotations

import signal

import pytest

from .farm import RETRY, SUCCESS

UPGRADE = """
import sqlalchemy as sa
from types import SimpleNamespace
db = master.db
engine = sa.create_engine(db.pool.engine.url, poolclass=sa.NullPool)
# What upgrade-master runs, with the commit that Buildbot 4.3.0 lacks.
with engine.begin() as conn:
    other = SimpleNamespace(model=db.model, pool=SimpleNamespace(do=lambda call: call(conn)))
    type(db.masters).setAllMastersActiveLongTimeAgo(SimpleNamespace(db=other))
await master.data.updates.expireMasters()
"""
# Returns when a poll runs that adds a change a second after the hand-over has begun.
LATE_POLL = """
from twisted.internet import defer, task
source, began = master.change_svc.namedServices["git"], defer.Deferred()

async def poll():
    del source.poll
    began.callback(None)
    while source.active:
        await task.deferLater(master.reactor, 0.05)
    await task.deferLater(master.reactor, 1)
    await master.data.updates.addChange(author="me", comments="c", revision=%r, project="quick")

source.poll = lambda: defer.Deferred.fromCoroutine(poll())
await began
"""


@pytest.fixture(scope="module")
def farm(new_farm, repository):
    options = {"repository": str(repository.path)}
    with new_farm(a=options, b=options) as farm:
        yield farm


def test_upgrade_master_neither_ends_a_master_nor_prevents_a_take_over(farm):
    farm.start()
    with farm.holding("main"):
        farm.hosts[0].hook("upgraded")
        _, builder = farm.running("upgraded")
        [heir] = [host for host in farm.hosts if host is not builder]
        builder.signal(signal.SIGSTOP)
        assert heir.ask(UPGRADE) is None
        assert farm.column("SELECT last_active FROM masters WHERE id = :id", id=builder.id) == [0]
        heir.wait_log("taking over the builds")
        builder.kill()
    farm.wait(lambda: farm.results("upgraded") == [RETRY, SUCCESS], "it is built again")
    assert heir.is_running


def test_changes_of_the_last_poll_are_scheduled(farm):
    host = next((one for one in farm.hosts if one.is_running), farm.hosts[0])
    farm.start(host)
    assert host.ask(LATE_POLL % "stopped") is None
    host.stop()
    assert farm.scheduled("quick") == ["stopped"]
    assert not host.errors()
