"""Change sources that listen, and polls that hang."""

from __future__ import annotations

import contextlib
import json
import signal

import pytest

from tests.support.buildbot.masters import now
from tests.support.scale import HANG, expiring
from tests.system.buildbot.forge import Forge

POLL_LIMIT = expiring(2) * 3
SSH = "#!/bin/sh\nexec tail --pid $PPID -f /dev/null\n"
"""A silent stream. Buildbot restarts it at times, and a line could be lost in between."""
RECEIVE = """
import os, pathlib, signal
gerrit = master.change_svc.namedServices["gerrit"]
stream = gerrit._stream_connector.on_line_received_cb

def receive():
    gerrit._is_synchronized = True
    return stream(pathlib.Path(master.basedir, "../line").read_bytes())
"""
"""Lets a master receive the last event as a line of its stream."""


@pytest.fixture(scope="module")
def forge():
    with contextlib.closing(Forge()) as started:
        yield started


@pytest.fixture(scope="module")
def farm(new_farm, forge, repository):
    options = {"repository": str(repository.path), "poll_interval": 3600, "is_engine": False}
    options["gerrit"] = f"{forge.url}/gerrit"
    with new_farm(a=options, b=options) as farm:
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


def push(farm, forge, revision):
    (farm.path / "line").write_text(forge.event(revision))


def test_event_of_gerrit_is_added_once_through_a_kill_and_a_freeze(farm, forge):
    owner, heir = roles(farm, "gerrit")
    push(farm, forge, "first")
    farm.wait(lambda: added(farm) == ["first"], "the event log brings it")
    # The stream is ahead of the event log.
    owner.ask(f"""{RECEIVE}
master.db.changes.addChange = lambda **_: os._exit(1)
master.reactor.callLater(0.1, lambda: [os.kill(os.getpid(), signal.SIGSTOP), receive()])
""")
    farm.wait(owner.is_halted, "it waits for the event")
    push(farm, forge, "at the kill")
    owner.signal(signal.SIGCONT)
    farm.wait(lambda: not owner.is_running or len(added(farm)) > 1, "it dies, or is taken over")
    if owner.is_running:
        owner.kill()
    farm.wait(lambda: added(farm) == ["first", "at the kill"], "the heir adds it")

    heir.reconfigure(plugin={**farm.plugin, "build_grace": 10 * HANG})
    farm.start(owner)
    heir.ask(f"""{RECEIVE}
master.reactor.callLater(0.1, lambda: [os.kill(os.getpid(), signal.SIGSTOP), receive()])
""")
    farm.wait(heir.is_halted, "it freezes")
    push(farm, forge, "in the freeze")
    farm.wait(lambda: "in the freeze" in added(farm), "the next heir adds it")
    heir.signal(signal.SIGCONT)
    heir.wait_log("an event of 'gerrit' is left to the next owner")
    assert added(farm) == ["first", "at the kill", "in the freeze"]

    # A source that is activated a second time handles its stream again.
    owner.stop()
    heir.wait_log("'gerrit' now runs on this master")
    is_active = "return master.change_svc.namedServices['gerrit']._activityPollCall is None"
    farm.wait(lambda: heir.ask(is_active), "it is active")
    (farm.path / "line").write_text(
        (farm.path / "line").read_text().replace("in the freeze", "again")
    )
    assert heir.ask(f"{RECEIVE}\nawait receive()") is None
    farm.wait(lambda: added(farm)[3:] == ["again"], "it is added")


@pytest.mark.full
def test_poller_that_keeps_failing_moves(farm, repository):
    owner, _ = roles(farm, "git")
    farm.wait(lambda: owner.stamps("end") and not owner.is_polling(), "it has polled")
    [lock] = [config.with_name("config.lock") for config in owner.path.glob("*/config")]
    lock.touch()
    [revision] = repository.commit()

    def is_added():
        owner.ask("master.change_svc.namedServices['git'].force()")
        return revision in added(farm)

    farm.wait(is_added, "the other master tries")
    lock.unlink()
    assert "the last 3 polls of 'git' have failed: git init failed" in owner.log()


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
