"""A source moves if its server refuses only the owner, though Buildbot merely logs that."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from buildbot.changes.bitbucket import BitbucketPullrequestPoller
from buildbot.changes.gerritchangesource import GerritChangeSource
from buildbot.changes.github import GitHubPullrequestPoller
from buildbot.changes.hgpoller import HgPoller
from buildbot.util import runprocess
from twisted.internet import defer

from holdfast.buildbot.polling.poll_times import CLASS_NAME, FAILURES_MAX, PERIOD_S

from .services import SOURCE
from .world import ME, RIVAL


class Bitbucket(BitbucketPullrequestPoller):
    def build_name(self, _owner, _slug):
        return SOURCE


class Forge:
    """Answers all requests and commands of a master, and has its streams of events."""

    def __init__(self, world, monkeypatch, *, refuses=False):
        self._world, self._refuses, self.streams = world, refuses, []
        monkeypatch.setattr(type(world.master.httpservice), "_do_request", self._request)
        monkeypatch.setattr(runprocess, "run_process", self._run)
        world.reactor.spawnProcess = self._spawn

    def push(self, revision):
        update = {"project": "p", "refName": "main", "newRev": revision}
        event = {"type": "ref-updated", "eventCreatedOn": 9, "refUpdate": update}
        for stream in self.streams:
            stream.outLineReceived(json.dumps(event).encode())
        self._world.settle()

    def _request(self, _session, _method, path, **_more):
        found = {"values": []} if self._refuses or "repositories" in path else []
        answer = {"url": "", "json": lambda: found, "content": lambda: b""}
        return defer.succeed(SimpleNamespace(code=403 if self._refuses else 200, **answer))

    def _run(self, _reactor, command, **_more):
        results = {"init": 0, "pull": 255 if self._refuses else 0, "heads": (0, b"")}
        return defer.succeed(results[command[1]])

    def _spawn(self, stream, *_arguments, **_more):
        def kill(_signal):
            self.streams.remove(stream)
            self._world.reactor.callLater(0, stream.processEnded, None)

        self.streams.append(stream)
        return SimpleNamespace(signalProcess=kill)


def gerrit(**more):
    return GerritChangeSource("here", "me", name=SOURCE, **more)


@pytest.mark.parametrize("refuses", [True, False])
@pytest.mark.parametrize(
    "make",
    [
        lambda: HgPoller("url", workdir="hg", name=SOURCE),
        lambda: GitHubPullrequestPoller("o", "r", name=SOURCE),
        lambda: Bitbucket("o", "r"),
        lambda: gerrit(http_url="http://here"),
    ],
    ids=["Mercurial", "GitHub", "Bitbucket", "Gerrit"],
)
def test_refused_source_moves_and_shows_no_finished_poll(world, monkeypatch, make, refuses):
    forge = Forge(world, monkeypatch, refuses=refuses)
    source = world.start(make())
    world.rival_claims()
    for nth in range(FAILURES_MAX):
        getattr(source, "force", lambda nth=nth: forge.push(str(nth)))()
        world.settle()
    world.wait(PERIOD_S + 1)
    record = world.stored(SOURCE, CLASS_NAME)["poll"]
    assert (world.owner, record["finished_at"] is None) == (RIVAL if refuses else ME, refuses)
    world.log.take_errors()


# guarantee: no-lost-change
def test_gerrit_without_its_log_runs_on_each_master_even_without_the_cluster(world, monkeypatch):
    forge, other = Forge(world, monkeypatch), world.another("other")
    world.start(gerrit(), share=[]), other.start(gerrit(), share=[])
    forge.push("a"), world.network.fail(), forge.push("b")
    assert world.changes == other.changes == ["a", "b"]
