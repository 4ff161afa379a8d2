"""Which ancestors of a branch are stored, and which of them stand in for a missing commit."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from twisted.internet import defer

from holdfast.buildbot.polling.ancestry import BYTES_MAX, NEAR, Ancestry

MISSING = "f" * 40


@pytest.fixture(scope="module")
def repository(repository):
    repository.commit(999)
    return repository


def poller(repository):
    async def git(command, args, path, initial_stdin=None):
        return repository._git(command, *args, cwd=path, input=initial_stdin).strip()

    return SimpleNamespace(_dovccmd=git, workdir=repository.path)


def run(coroutine):
    results = []
    defer.Deferred.fromCoroutine(coroutine).addBoth(results.append)
    return results[0]


@pytest.mark.parametrize("replaced", [1, NEAR, NEAR + 1, 700, 999])
def test_deep_force_push_repeats_a_bounded_number_of_commits(repository, replaced):
    history = repository.revisions[::-1]
    stored = run(Ancestry(poller(repository), {}).following({"main": history[0]}, []))
    found = run(Ancestry(poller(repository), stored).stand_ins({"main": MISSING}))["main"]
    nearest = min(depth for depth in map(history.index, found) if depth >= replaced)
    assert nearest - replaced <= (0 if replaced <= NEAR else replaced / 4)


def test_value_is_bounded_and_prefers_branches_that_have_moved(repository):
    tip = repository.revisions[-1]
    [one] = run(Ancestry(poller(repository), {}).following({"main": tip}, [])).values()
    tips = {f"refs/heads/{nth}": tip for nth in range(5000)}
    stored = {**dict.fromkeys(tips, one), "deleted": one}
    value = run(Ancestry(poller(repository), stored).following(tips, ["refs/heads/4999"]))
    assert 0.9 * BYTES_MAX < len(json.dumps(value)) <= BYTES_MAX
    assert value["refs/heads/4999"] == one
    assert "deleted" not in value
