"""Adding the plug-in to running masters, removing it, and checking it without a cluster."""

from __future__ import annotations

import shutil
import socket

import buildbot
import pytest
from buildbot.changes.gitpoller import GitPoller
from buildbot.config.errors import ConfigErrors, capture_config_errors
from buildbot.config.master import MasterConfig

import holdfast.buildbot
from holdfast.buildbot import Holdfast
from tests.support.buildbot.masters import Pair, Repository, git_source, now, reconfigure
from tests.support.buildbot.masters import holdfast as plugin
from tests.support.cluster import wait_until
from tests.support.scale import bound

from .steering import wait_queued


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path / "repository")


# A stock poll that is stopped early stores an empty lastRev, and the next poll then adds nothing.
def test_comes_during_a_poll(cluster, site, repository):
    without = git_source(repository, pollInterval=3600)
    master = site.master("during-a-poll", without).start().wait_running()
    try:
        wait_until(lambda: master.stamps("end"), "stock does not poll")
        added = repository.commit(2)
        master.ask("""
        from twisted.internet import task
        [source] = master.change_svc
        run = source._dovccmd

        async def fetch_is_held(command, *args, **kwargs):
            # Until the plug-in waits for the poll, in one way or another.
            while command == "fetch" and not source.doPoll._run_complete_deferreds:
                source.is_held = True
                await task.deferLater(master.reactor, 0.01)
            source._dovccmd = run if command == "fetch" else source._dovccmd
            return await run(command, *args, **kwargs)

        source._dovccmd = fetch_is_held
        source.force()
        while not hasattr(source, "is_held"):
            await task.deferLater(master.reactor, 0.01)
        """)
        reconfigure(master, plugin(cluster, "during a poll") + without)
        master.ask("[source] = master.change_svc; source.force()")
        wait_until(lambda: len(master.stamps("end")) >= 3, "the plug-in does not poll")
        assert master.changes() == added
    finally:
        master.stop()


# When added by SIGHUP, the plug-in takes over running pollers and their progress. When removed,
# it hands them back.
# guarantee: one-poller-per-source
def test_comes_changes_and_goes_by_sighup(cluster, site, repository):
    without = git_source(repository, pollInterval=0.5)
    config = plugin(cluster, "hot") + without
    rarely = git_source(repository, pollInterval=3600)
    both = Pair(site.master("hot-a", rarely), site.master("hot-b", rarely))
    try:
        for master in both.start().masters:
            wait_until(lambda master=master: master.stamps("end"), "stock does not poll")
        seen = repository.commit(2)
        for master in both.masters:
            master.ask("[source] = master.change_svc; source.force()")
            wait_until(lambda master=master: master.changes() == seen, "stock does not poll")

        # Commits that no master has seen yet are not mistaken for old ones after the change.
        seen += repository.commit(2)
        seen_by_owner = list(seen)
        for master in both.masters:
            reconfigure(master, config)
            wait_queued(master)
        at = now()
        owner, other = both.masters
        both.wait_poll(at, master=owner)
        added = repository.commit(2)
        seen_by_owner += added
        wait_until(lambda: owner.changes() == seen_by_owner, "the owner does not poll")
        assert other.polls_since(at) == []
        assert other.changes() == seen

        # In a separate namespace, it shares nothing with other masters.
        reconfigure(other, plugin(cluster, "hot, elsewhere") + without)
        both.wait_poll(now(), master=other)
        reconfigure(other, config)
        wait_queued(other)
        at = now()
        both.wait_poll(at + 1, master=owner)
        assert other.polls_since(at) == []

        # The master that leaves keeps polling alone. The other is now the only one in the cluster.
        reconfigure(owner, without)
        both.wait_poll(now(), within=bound(5), master=owner)
        both.wait_poll(now(), within=bound(5), master=other)
        local = "return [s.masterid for s in await master.db.changesources.getChangeSources()]"
        assert owner.ask(local) == [1]
        assert owner.ask("return type(master.db.state).__module__") == "buildbot.db.state"
        assert owner.ask("return type(master.data.updates.addChange).__name__") == "method"
    finally:
        both.stop()


@pytest.fixture
def deaf():
    """A listening endpoint that nothing should connect to."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


# Commands that only read the configuration do not connect.
# guarantee: fork-and-signal-safety
@pytest.mark.parametrize("command", ["checkconfig", "upgrade-master"])
def test_connects_to_nothing(site, repository, deaf, command):
    port = deaf.getsockname()[1]
    line = f"c['services'].append(util.Holdfast('127.0.0.1:{port}', share=['git']))\n"
    master = site.master(f"looked-at-{command}", line + git_source(repository))
    site.run(command, str(master.path))
    with pytest.raises(BlockingIOError):
        deaf.accept()
    assert not list(master.path.glob("holdfast*"))
    shutil.rmtree(master.path)


# Checkconfig reports a bad setting with its name and value.
# guarantee: checked-input
@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"endpoints": "ci-1"}, "endpoint 'ci-1' is not 'host:port'"),
        ({"endpoints": "ci-1:7480,"}, "endpoint '' is not 'host:port'"),
        ({"endpoints": []}, "endpoints is empty"),
        ({"namespace": "n" * 1025}, "namespace must have 1 to 1024 bytes: 'nnn"),
        ({"lease": 0.4}, "lease must be 0.5 to 86400.0 s, is 0.4"),
        ({"watchdog": -1}, "watchdog must be 0 or more seconds, is -1"),
        ({"master_name": ""}, "master_name must have 1 to 1024 bytes: ''"),
    ],
)
def test_mistakes_are_told(arguments, told):
    with pytest.raises(ConfigErrors) as raised:
        Holdfast(**{"endpoints": "ci-1:7480", **arguments})
    assert told in str(raised.value)


# A change source that the cluster would refuse fails the check, wherever it is in the file.
# guarantee: one-poller-per-source
@pytest.mark.parametrize(("size", "told"), [(1024, ""), (1025, "1,025 bytes; the limit is 1,024")])
def test_names_of_change_sources_are_checked(size, told):
    sources = [GitPoller("/repository", name="n" * size)]
    config = {
        "services": [Holdfast("127.0.0.1:1", share=[])],
        "change_source": sources,
        "multiMaster": True,
    }
    config["buildbotNetUsageData"] = None
    with capture_config_errors() as errors:
        MasterConfig.loadFromDict(config, "master.cfg")
    assert told in str(errors)
    assert bool(errors) == bool(told)


# An older Buildbot gets one error that names the versions.
# guarantee: one-package
def test_older_buildbot_is_told_what_is_served(monkeypatch):
    monkeypatch.setattr(buildbot, "version", "4.1.0")
    with pytest.raises(ConfigErrors) as raised:
        holdfast.buildbot.Holdfast("127.0.0.1:1", lease=5)
    told = "Holdfast works with Buildbot 4.2 to 4.4; this is Buildbot 4.1.0"
    assert raised.value.errors == [told]
