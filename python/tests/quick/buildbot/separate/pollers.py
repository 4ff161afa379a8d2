"""Buildbot's pollers without their repositories."""

# ruff: noqa: N802
from __future__ import annotations

from buildbot.changes.github import GitHubPullrequestPoller
from buildbot.changes.gitpoller import GitPoller
from buildbot.changes.p4poller import P4Source
from twisted.internet import defer

from holdfast.buildbot.core.outage import PAUSE_S

from .services import INTERVAL_S, SOURCE

REMOTE = ["refs/heads/main", "refs/heads/release", "refs/tags/v1"]


class Git(GitPoller):
    """Has no repository. A poll finds all refs at ``tip``, and records where it has begun."""

    tip = began_with = None
    supports_lsremote_symref = True

    def __init__(self, branches=("main",), name=SOURCE, **more):
        branches = branches if callable(branches) else list(branches)
        super().__init__("url", name=name, branches=branches, pollInterval=INTERVAL_S, **more)

    def _checkGitFeatures(self):
        self.supports_lsremote_symref = True
        return defer.succeed(None)

    def _dovccmd(self, command, arguments, **_more):
        if command == "ls-remote":
            wanted = tuple(one.rstrip("*") for one in arguments[2:]) or ""
            refs = REMOTE if self.tip else []
            return defer.succeed("\n".join(f"1\t{x}" for x in refs if x.startswith(wanted)))
        return defer.succeed(self.tip if command in ("rev-parse", "rev-list") else "")

    def _process_changes(self, _revision, _branch):
        self.began_with = dict(self.lastRev)


class Numbered(P4Source):
    """A poll ends at ``tip``, and records where it has begun."""

    tip = began_with = None

    def __init__(self, split_file=str.lower):
        super().__init__(name=SOURCE, split_file=split_file, pollInterval=INTERVAL_S)

    def _poll(self):
        if self.tip:
            self.began_with, self.last_change = self.last_change, self.tip
        return defer.succeed(None)


class Pulls(GitHubPullrequestPoller):
    """Has one pull request, which is at ``tip``."""

    tip = began_with = None

    def __init__(self, branches=None, name=SOURCE):
        super().__init__("owner", "repo", name=name, branches=branches)

    @defer.inlineCallbacks
    def poll(self):
        if self.tip:
            self.began_with = yield self._getCurrentRev(1)
            yield self._setCurrentRev(1, self.tip)


def running(master):
    [source] = master.master.change_svc
    return source


def poll(master, tip):
    """Returns the progress from which a master's poll goes on."""
    source = running(master)
    master.wait(PAUSE_S)
    assert source.active
    source.tip, source.began_with = tip, "no poll"
    source.force()
    master.settle()
    source.tip = None
    return source.began_with


def at(tip, source):
    """Returns a source whose repository is at ``tip`` before it starts."""
    source.tip = tip
    return source


def owners(world):
    found = world.client.changesources.list_changesources(active=True)
    return {one.name: one.claimant.master_name for one in found}
