"""Which change sources count as copies of each other, and how the others share their progress."""

# ruff: noqa: N802
from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from buildbot.changes.gitpoller import GitPoller
from buildbot.changes.p4poller import P4Source
from buildbot.plugins import changes
from twisted.internet import defer, task

from holdfast.buildbot.core.loops import SWEEP_S
from holdfast.buildbot.separate.scoped_claims import ScopedClaims
from holdfast.buildbot.separate.scopes import scope_of

from .services import INTERVAL_S, SOURCE

REMOTE = ["refs/heads/main", "refs/heads/release", "refs/tags/v1"]
FREE, OLDER = object(), object()
"""A claim without an owner, and one whose owner publishes nothing."""


def ending(text):
    return lambda ref: ref.endswith(text)


class Git(GitPoller):
    """Has no repository. A poll lists ``REMOTE``, and records the tips from which it continues."""

    def __init__(self, branches, tip="1"):
        super().__init__("url", name=SOURCE, branches=branches, pollInterval=INTERVAL_S)
        self.branches, self.tip, self.began_with = branches, tip, None
        self.repourl, self.supports_lsremote_symref = "url", True

    def _checkGitFeatures(self):
        pass

    def _dovccmd(self, command, arguments, **_more):
        if "--symref" in arguments:
            return defer.succeed("ref: refs/heads/main\tHEAD\n1\tHEAD")
        if command == "ls-remote":
            wanted = tuple(one.rstrip("*") for one in arguments[2:]) or ""
            return defer.succeed("\n".join(f"1\t{x}" for x in REMOTE if x.startswith(wanted)))
        return defer.succeed(self.tip if command == "rev-parse" else "")

    def _process_changes(self, _revision, _branch):
        self.began_with = dict(self.lastRev)


def resolve(scope):
    return scope.service._get_refs(None).result[0]


def polled(branches):
    scope = scope_of(Git(branches))
    resolve(scope)
    return scope.published()


@pytest.mark.parametrize(
    ("owner", "mine", "is_within"),
    [
        (["main", "release"], ["release"], True),
        (["main"], ["main", "release"], False),
        (True, True, True),
        (True, None, True),
        (True, ["new"], True),
        (None, None, True),
        (None, ["main"], True),
        (None, ["release"], False),
        (["main"], True, False),
        (ending("main"), lambda ref: "main" in ref, True),
        (ending("main"), ending("v1"), False),
        (ending("main"), ["main"], True),
        (ending("main"), True, False),
        (ending("main"), lambda _ref: 1 / 0, False),
    ],
)
def test_git_poller_waits_only_for_an_owner_with_all_its_refs(owner, mine, is_within):
    assert scope_of(Git(mine)).is_within(polled(owner)) is is_within


@pytest.mark.parametrize(("mine", "refs"), [(ending("main"), []), (None, []), (True, REMOTE[:2])])
def test_second_claim_polls_nothing_while_the_first_has_all_its_refs(mine, refs):
    scope = scope_of(Git(mine))
    scope.rivals = [polled(["main"])]
    assert resolve(scope) == refs


@pytest.mark.parametrize(
    ("make", "setting", "one", "other"),
    [
        (lambda: changes.GitHubPullrequestPoller("o", "r"), "branches", ["main"], None),
        (lambda: changes.BitbucketPullrequestPoller("o", "r"), "branch", "main", "release"),
        (lambda: changes.GerritChangeSource("host", "me"), "handled_events", ["a"], ["a", "b"]),
        (lambda: changes.SVNPoller("url"), "split_file", ending("a"), ending("b")),
        (lambda: changes.PBChangeSource(port=1), "user", "a", "b"),
    ],
)
def test_other_sources_differ_by_what_they_select(make, setting, one, other):
    scopes = []
    for value in (one, one, other):
        source = make()
        setattr(source, setting, value)
        scopes.append(scope_of(source))
    assert [scope.is_within(scopes[0].published()) for scope in scopes] == [True, True, False]


def test_listeners_differ_by_the_workers_port():
    def published(port):
        source, config = changes.PBChangeSource(), SimpleNamespace(protocols={"pb": {"port": port}})
        source.parent = SimpleNamespace(master=SimpleNamespace(config=config))
        return scope_of(source).published()

    assert published(1) == published(1) != published(2)


@pytest.mark.parametrize(
    ("owners", "name"),
    [
        ([["main"]], " #2"),
        ([["main"], ["release"]], " #2"),
        ([["main"], ["next"]], " #3"),
        ([["main"], FREE, True], " #3"),
        ([["main"], FREE, ["next"]], " #2"),
        ([["main", "release"], ["release"]], ""),
        ([OLDER], ""),
    ],
)
def test_master_queues_behind_an_owner_with_its_scope_or_takes_a_free_claim(owners, name):
    records, claimants, moved = {}, {}, []
    for token, (suffix, branches) in enumerate(zip(["", " #2", " #3"], owners)):
        owner = SimpleNamespace(master_name=f"other{token}", token=token)
        claimants[SOURCE + suffix] = None if branches is FREE else owner
        is_stale = branches is FREE or branches is OLDER
        scope = polled(["main"] if is_stale else branches)
        records[SOURCE + suffix] = json.dumps({"token": -1 if is_stale else token, "scope": scope})

    def follow_values(_object_id, seen):
        for key, value in {**records, "malformed": "["}.items():
            seen(key, value.encode(), 1)
        return defer.Deferred()

    cluster = SimpleNamespace(reactor=task.Clock(), master_name="me", follow_values=follow_values)
    cluster.find_object_id = lambda *_: defer.succeed(1)
    cluster.claimants = lambda: defer.succeed(claimants)
    claims = ScopedClaims(cluster, lambda _source: None, moved.append, str)
    claims.add(Git(["release"]))
    cluster.reactor.pump([0, SWEEP_S])
    claims.stop()
    assert (claims.name_of(SOURCE), moved) == (SOURCE + name, [SOURCE] * bool(name))


def poll_as(world, source, master="me"):
    """Polls once with a change source, as another master would."""
    world.configure()
    world.master.name = master
    world.start(source).force()
    world.settle()
    return source


def test_git_poller_neither_erases_nor_sees_other_branches(world, monkeypatch):
    def tips():
        return world.stored(SOURCE, "Git")["lastRev"]

    poll_as(world, Git(["main"], "m1"))
    assert poll_as(world, Git(["release"], "r1")).began_with == {"main": "m1"}
    assert poll_as(world, Git(["main"], "m2")).began_with == {"main": "m1"}
    assert tips() == {"main": "m2", "release": "r1"}
    monkeypatch.setitem(globals(), "REMOTE", REMOTE[:1])
    poll_as(world, Git(True, "m3"))
    assert tips() == {"refs/heads/main": "m3"}


class Numbered(P4Source):
    """A poll records where it begins, and ends at ``newest``."""

    def __init__(self, branch, newest):
        super().__init__(name=SOURCE, split_file=ending(branch), pollInterval=INTERVAL_S)
        self._newest = newest

    def _poll(self):
        self.began_at, self.last_change = self.last_change, self._newest
        return defer.succeed(None)


def test_each_scope_continues_from_its_own_position(world):
    def began_at(master, branch, newest):
        return poll_as(world, Numbered(branch, newest), master).began_at

    assert began_at("a", "main", 1) is None
    assert began_at("b", "release", 1) == 1
    assert began_at("a", "main", 2) == 1
    assert began_at("b", "release", 3) == 1
    assert began_at("a", "main", 4) == 2
    # A master that changes its settings, and changes them back, repeats nothing.
    assert began_at("a", "next", 5) == 4
    assert began_at("a", "main", 6) == 5
    # An older release stores only the plain value.
    world.client.state.set(
        world.client.state.find_object_id(SOURCE, "Numbered"), "last_change", b"9"
    )
    assert began_at("a", "main", 10) == 9
