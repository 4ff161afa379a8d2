"""Change sources that listen, and polls that hang."""

from __future__ import annotations

import contextlib
import json
import signal

import pytest

from tests.buildbot.forge import Forge
from tests.buildbot.masters import Repository, now
from tests.support.scale import HANG, expiring

POLL_LIMIT = expiring(2) * 3
SSH = """#!/bin/sh
# Gerrit's stream: the lines that are added from now on.
cd "$(dirname "$0")" && lines=$(wc -l <stream) && touch "streaming-$PPID"
exec tail -n "+$((lines + 1))" -s 0.05 --pid $PPID -f stream
"""


@pytest.fixture(scope="module")
def forge():
    with contextlib.closing(Forge()) as started:
        yield started


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    return Repository(tmp_path_factory.mktemp("sources") / "repository")


@pytest.fixture(scope="module")
def farm(new_farm, forge, repository):
    options = {"repository": str(repository.path), "poll_interval": 3600, "is_engine": False}
    options["gerrit"] = f"{forge.url}/gerrit"
    with new_farm(a=options, b=options) as farm:
        (farm.path / "stream").touch()
        ssh = farm.path / "ssh"
        ssh.write_text(SSH)
        ssh.chmod(0o755)
        yield farm


def roles(farm, source):
    """Starts both masters; returns the owner of a change source, and the other one."""
    farm.start()
    query = (
        "SELECT masterid FROM changesource_masters JOIN changesources ON id = changesourceid "
        "WHERE name = :name"
    )
    owner = farm.host_of(farm.wait(lambda: farm.column(query, name=source), "it has an owner")[0])
    return owner, next(host for host in farm.hosts if host is not owner)


def added(farm):
    return farm.column("SELECT revision FROM changes ORDER BY changeid")


def push(farm, forge, revision, listener):
    farm.wait((farm.path / f"streaming-{listener.process.pid}").exists, "the stream is open")
    with (farm.path / "stream").open("a") as stream:
        stream.write(forge.event(revision) + "\n")


def test_event_of_gerrit_is_added_once_through_a_kill_and_a_freeze(farm, forge):
    owner, heir = roles(farm, "gerrit")
    push(farm, forge, "first", owner)
    farm.wait(lambda: added(farm) == ["first"], "it is added")
    # Without the event log, only the stream can bring the next event.
    stream_only = """
    gerrit = master.change_svc.namedServices["gerrit"]
    gerrit._poll_handler.stop()
    await gerrit._deferwaiter.wait()
    gerrit._poll_handler.stop()
    gerrit._stream_activity_watchdog._fn = lambda: None
    gerrit._is_synchronized = True
    """
    owner.ask(f"""{stream_only}
    import os
    master.db.changes.addChange = lambda **_: os._exit(1)
    """)
    push(farm, forge, "at the kill", owner)
    owner.process.wait(HANG)
    farm.wait(lambda: added(farm) == ["first", "at the kill"], "the heir adds it")

    heir.reconfigure(plugin={**farm.plugin, "build_grace": 10 * HANG})
    farm.start(owner)
    heir.ask(stream_only)
    heir.signal(signal.SIGSTOP)
    push(farm, forge, "in the freeze", heir)
    farm.wait(lambda: "in the freeze" in added(farm), "the next heir adds it")
    heir.signal(signal.SIGCONT)
    heir.wait_log("'gerrit' steps down")
    is_held = "return master.change_svc.namedServices['gerrit']._activityPollCall is None"
    farm.wait(lambda: not heir.ask(is_held), "it has stepped down")
    assert added(farm) == ["first", "at the kill", "in the freeze"]

    # A source that is activated a second time listens again.
    (farm.path / f"streaming-{heir.process.pid}").unlink()
    heir.forget_log()
    owner.stop()
    heir.wait_log("'gerrit' now runs on this master")
    farm.wait((farm.path / f"streaming-{heir.process.pid}").exists, "the stream is open")
    heir.ask(stream_only)
    push(farm, forge, "again", heir)
    farm.wait(lambda: added(farm)[3:] == ["again"], "it is added")


def test_poll_that_hangs_is_shown_moves_and_blocks_neither_reconfig_nor_stop(farm, repository):
    owner, heir = roles(farm, "git")
    owner.reconfigure(plugin={**farm.plugin, "poll_limit": POLL_LIMIT})
    farm.wait(lambda: owner.stamps("end") and not owner.is_polling(), "it has polled")
    hung = now()
    owner.ask("""
    from twisted.internet import defer
    source = master.change_svc.namedServices["git"]
    source._checkGitFeatures = defer.Deferred
    source.force()
    """)
    [revision] = repository.commit()
    farm.wait(lambda: revision in added(farm), "the heir polls")
    assert heir.polls_since(hung)[0] >= hung + POLL_LIMIT

    def shown():
        listing = ("changesource", "list", "--namespace", farm.namespace, "--output", "json")
        sources = json.loads(farm.cluster.run(*listing))["shared_changesources"]
        return {one["changesource"]: one["master"] or "" for one in sources}.get("git", "")

    farm.wait(lambda: shown().endswith(str(heir.path)), "operators see the new owner")
    owner.reconfigure()
    assert owner.is_polling()
    owner.stop()
    assert added(farm).count(revision) == 1
