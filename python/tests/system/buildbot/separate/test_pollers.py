"""Every Buildbot poller resumes where the last owner stopped, however it stores its progress."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.support.buildbot.masters import Pair, holdfast, reconfigure
from tests.support.cluster import wait_until
from tests.support.scale import HANG, lasting, scale
from tests.system.buildbot.forge import P4, SVN, Forge, Program

from .steering import LAYOUT

LEASE = lasting(scale(6.0, 3.0))
"""In seconds; these masters run several programs at a time."""
HG = str(Path(sys.executable).with_name("hg"))

SOURCES = """
import os
os.environ['PATH'] = {tools!r} + os.pathsep + os.environ['PATH']
from buildbot.util.httpclientservice import HTTPSession

class Bitbucket(changes.BitbucketPullrequestPoller):
    async def _to(self, *args, **kwargs):
        await super().reconfigService(*args, **kwargs)
        self._http = HTTPSession(self.master.httpservice, {url!r})

    def reconfigService(self, *args, **kwargs):
        from twisted.internet.defer import Deferred
        return Deferred.fromCoroutine(self._to(*args, **kwargs))

rarely = {{'pollInterval': 3600, 'pollAtLaunch': True}}
c['change_source'] = [
    changes.GitHubPullrequestPoller('o', 'r', baseURL={url!r}, **rarely),
    Bitbucket('o', 'r', **rarely),
    changes.HgPoller({hg!r}, workdir='hg', hgbin={hgbin!r}, name='hg', **rarely),
    changes.SVNPoller('svn://here', svnbin={svn!r}, name='svn', **rarely),
    changes.P4Source(p4bin={p4!r}, name='p4', split_file=lambda file: ('main', file), **rarely),
    changes.GerritChangeSource('here', 'me', http_url={url!r} + '/gerrit', name='gerrit',
        http_poll_interval=1),
]
"""
SHARED = ["GitHubPullrequestPoller:o/r", "o/r", "hg", "svn", "p4", "gerrit"]
WAIT = """
from twisted.internet import task
pollers = [source.doPoll for source in master.change_svc if hasattr(source, 'doPoll')]
def is_polling(poller):
    is_due = poller._next_call_time < master.reactor.seconds() + 60
    return poller.running and (poller._currently_executing or is_due)
while any(map(is_polling, pollers)):
    await task.deferLater(master.reactor, 0.01)
"""
"""Waits until all pollers have finished their pending polls."""
POLL = WAIT.replace("while", "for poller in pollers:\n    poller()\nwhile")
"""Makes all pollers poll once, and waits until they finish."""


class HgRepository:
    """A Mercurial repository, in which a commit to another branch came first."""

    def __init__(self, path):
        self.path = path
        self.hg("init", str(path), cwd="/")
        self.commit()
        self.hg("branch", "-q", "side")
        self.commit()
        self.hg("update", "-q", "default")

    def commit(self):
        """Adds a commit to the branch; returns its hash."""
        with (self.path / "f").open("a") as file:
            file.write("line\n")
        printed = self.hg("commit", "--debug", "-A", "-m", "m", "-u", "a")
        return printed.split()[-1].partition(":")[2]

    def hg(self, *args, cwd=None):
        """Runs a command, and returns what it prints."""
        run = subprocess.run(
            [HG, *args], cwd=cwd or self.path, check=True, capture_output=True, text=True
        )
        return run.stdout


class Places:
    """The repositories and services to poll."""

    def __init__(self, path):
        self.forge = Forge()
        self.hg = HgRepository(path / "hg")
        self.svn = Program(path / "svn", SVN, 100)
        self.p4 = Program(path / "p4", P4, 200)
        # The stream of Gerrit's events comes through ssh.
        tools = path / "tools"
        tools.mkdir()
        self._stream = path / "stream"
        self._stream.touch()
        (tools / "ssh").write_text(f"#!/bin/sh\nexec tail -n 0 -f {self._stream}\n")
        (tools / "ssh").chmod(0o755)
        self.config = SOURCES.format(
            tools=str(tools),
            url=self.forge.url,
            hg=str(self.hg.path),
            hgbin=HG,
            svn=str(self.svn.command),
            p4=str(self.p4.command),
        )

    def gerrit(self, revision):
        """Simulates a push to Gerrit."""
        with self._stream.open("a") as stream:
            stream.write(self.forge.event(revision) + "\n")


@pytest.fixture(scope="module")
def places(tmp_path_factory):
    found = Places(tmp_path_factory.mktemp("places"))
    yield found
    found.forge.close()


@pytest.fixture(scope="module")
def both(cluster, site, places):
    """Two masters: the first one has polled without the plug-in before."""
    first = site.master("pollers-a", places.config)
    # Its clone has more than the polled branch, so its revision numbers differ from the other
    # clone's.
    places.hg.hg("clone", "-q", "-U", str(places.hg.path), str(first.path / "hg"))
    second = site.master(
        "pollers-b", holdfast(cluster, "pollers", SHARED, lease=LEASE) + places.config
    )
    pair = Pair(first, second)
    yield pair
    pair.stop()


def added(both):
    """Counts how often each revision was added, by either master."""
    return Counter(revision for master in both.masters for revision in master.changes())


def wait_added(both, revisions):
    def missing():
        return set(revisions) - set(added(both))

    wait_until(lambda: not missing(), lambda: f"not added: {missing()}")


# The plug-in resumes from the progress that the master stored without it, under any name.
# guarantee: one-poller-per-source
def test_what_was_seen_is_not_announced_again(both, cluster, places):
    first, second = both.masters
    places.forge.pulls = {1: 1}
    first.start().wait_running()
    first.ask(WAIT)
    places.gerrit("gerrit-1")
    seen = [places.hg.commit()]
    places.svn.push(101)
    places.p4.push(201)
    first.ask(POLL)
    seen += ["github-1", "bitbucket-1", "gerrit-1", "101", "201"]
    wait_added(both, seen)

    reconfigure(first, holdfast(cluster, "pollers", SHARED, lease=LEASE) + places.config)
    wait_until(
        lambda: first.ask(f"{LAYOUT}return len(layout._ownership.claims())") == len(SHARED),
        "some are not owned",
    )
    first.ask(WAIT)
    assert sorted(first.changes()) == sorted(seen)
    second.start().wait_running()
    assert second.changes() == []


# A pull request is not lost if its owner freezes after storing it as seen but before adding it.
# Stock Buildbot would add it afterwards.
# guarantee: no-poll-after-lease-loss
def test_owner_stands_still_between_seen_and_added(both, places):
    first, _ = both.masters
    places.forge.asked_files.clear()
    places.forge.may_answer.clear()
    places.forge.pulls = {1: 1, 2: 2}
    # Only this poller: another one could freeze just after adding a change, and repeat it.
    first.ask("[s.force() for s in master.change_svc if 'GitHub' in type(s).__name__]")
    assert places.forge.asked_files.wait(HANG)
    first.signal(signal.SIGSTOP)
    places.forge.may_answer.set()
    wait_added(both, ["github-2", "bitbucket-2"])
    first.forget_log()
    first.signal(signal.SIGCONT)
    first.wait_log("is not owned by this master any more")
    assert added(both)["github-2"] == added(both)["bitbucket-2"] == 1


# Revisions mean the same to the next owner, which adds each new one exactly once.
# guarantee: no-lost-change
def test_next_owner_goes_on_where_the_last_one_stopped(both, places):
    _, owner = both.masters
    before = added(both)
    pushed = [places.hg.commit(), places.hg.commit(), "102", "103", "202", "203", "gerrit-2"]
    places.svn.push(103)
    places.p4.push(203)
    owner.stop()
    places.gerrit("gerrit-2")
    wait_added(both, pushed)
    found = added(both) - before
    assert {revision: found[revision] for revision in pushed} == dict.fromkeys(pushed, 1)
    assert set(found) == set(pushed)
