"""A build whose start raises an error ends, and is retried only if that can help."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from buildbot.process.results import EXCEPTION, RETRY, SUCCESS

from holdfast.buildbot.core.outage import Withheld, blame_database


@pytest.mark.parametrize(
    ("call", "error", "results"),
    [
        ("addBuild", Withheld(), [SUCCESS]),
        ("startStep", blame_database(sa.exc.TimeoutError()), [RETRY, SUCCESS]),
        ("startStep", ValueError("a mistake"), [EXCEPTION]),
    ],
)
def test_build_that_cannot_start_leaves_nothing_running(site, call, error, results):
    a = site.start("a")
    updates = a.master.data.updates
    stock = getattr(updates, call)

    def fail_once(*_, **__):
        setattr(updates, call, stock)
        raise error

    setattr(updates, call, fail_once)
    a.hook("r")
    site.wait()
    assert (a.results, a.sql("select id from steps where results is null")) == (results, [])
    assert site.log.take_errors() == [ValueError] * results.count(EXCEPTION)
