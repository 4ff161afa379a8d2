"""GitPoller logs a traceback for each error of a branch. A refused change is not such an error."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet import defer
from twisted.logger import capturedLogs, formatEvent

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.polling.pollers import _Git
from holdfast.buildbot.shared.services.holder import TenureEnded


def errors_of_a_branch(error):
    service = SimpleNamespace(name="git", lastRev={}, reconfigService=None, _dovccmd=None)
    service._process_changes = lambda _revision, _branch: defer.fail(error)
    _Git(service)
    found = []
    service._process_changes("f00", "main").addErrback(lambda failure: found.append(failure.value))
    return found


@pytest.mark.parametrize("refusal", [ClaimLost, TenureEnded])
def test_change_of_a_former_owner_is_refused_with_one_line(refusal):
    error = refusal("git")
    with capturedLogs() as events:
        assert errors_of_a_branch(error) == []
    lines = [formatEvent(event) for event in events]
    assert lines.count(f"'git': 'main' is left to the next owner: {error}") == 1


def test_other_errors_reach_buildbot():
    error = OSError("no space left")
    assert errors_of_a_branch(error) == [error]
