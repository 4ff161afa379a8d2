"""The state connector looks a removed object up again by its name."""

# guarantee: one-poller-per-source, safe-removal

from __future__ import annotations

import pytest

from holdfast.buildbot.connectors import StateConnector
from holdfast.client import Client
from tests.quick.buildbot.connectors.databases import Master, Reactor

wait = Reactor.wait


def test_each_call_finds_the_new_object(master: Master, client: Client) -> None:
    state, other = (StateConnector(master.db.state, client) for _ in range(2))
    handle = wait(state.getObjectId, "o", "C")

    def remove() -> None:
        client.removal.remove_object(client.state.get_object_id("o", "C"))

    wait(state.setState, handle, "key", "old")
    remove()
    assert wait(state.setState, handle, "key", "new") == "new"
    remove()
    assert wait(state.atomicCreateState, handle, "key", lambda: "made") == "made"
    remove()
    wait(other.setState, handle, "key", "by another master")
    assert wait(state.getState, handle, "key") == "by another master"


def test_blocking_read_survives_a_removal_after_its_lookup(
    master: Master, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = StateConnector(master.db.state, client)
    handle, look_up = wait(state.getObjectId, "o", "C"), state._thd_remote_id

    def overtaken(found):
        monkeypatch.setattr(state, "_thd_remote_id", look_up)
        remote = look_up(found)
        client.removal.remove_object(remote.object_id)
        client.state.object("o", "C").set("key", "new")
        return remote

    monkeypatch.setattr(state, "_thd_remote_id", overtaken)
    with state.db.pool.engine.connect() as connection:
        assert state.thdGetState(connection, handle, "key") == "new"
