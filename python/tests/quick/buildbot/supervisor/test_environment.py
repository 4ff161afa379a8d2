"""A restart warns of each variable that the masters do not get as the caller expects."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import pytest

from holdfast.buildbot.supervisor.environment import Environment

RUNNING = Environment("/old/python", {"PATH": "/bin", "NOTIFY_SOCKET": "@"})


@pytest.mark.parametrize(
    ("request_", "warning"),
    [
        ({}, None),
        ({"variables": {}}, None),
        ({"variables": {"MAINPID": "7", "PATH": "/bin"}}, None),
        ({"variables": {"MAINPID": "7", "PATH": "/new"}}, "the unit's PATH, which differs"),
        ({"variables": {"MAINPID": "7"}}, "the unit does not set: PATH."),
    ],
)
def test_caller_is_warned_only_of_a_difference(request_, warning):
    wanted, warnings = RUNNING.asked(request_, 7)
    assert (wanted.python, wanted.variables["NOTIFY_SOCKET"]) == ("/old/python", "@")
    assert [warning in one for one in warnings] == ([True] if warning else [])


@pytest.mark.parametrize("own", [{}, {"HOLDFAST_GRANTS": "own"}])
def test_masters_never_get_the_grants_of_a_caller(own):
    request = {"variables": {"HOLDFAST_GRANTS": "theirs"}, "replaces_variables": True}
    assert Environment("/python", own).asked(request, 7)[0].variables == own
