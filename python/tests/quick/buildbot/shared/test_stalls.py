"""Masters on one database warn of schedulers and reporters that stand still."""

# guarantee: stalls-are-reported

from __future__ import annotations

import pytest

from holdfast.buildbot.core.stalls import CHECK_S, STALLED_S
from holdfast.buildbot.shared.reports.delivery import IN_FLIGHT_MAX

from .services import Reporter, Scheduler

CHECKS = [CHECK_S] * round(STALLED_S / CHECK_S)
EVENT = ("own", "event")


def layout_of(master):
    return master.service_manager.namedServices["Holdfast"].layout


def stalls_after(site, master, *leaps):
    site.wait(*leaps, 1)
    assert master.status.get("stalled", []) == layout_of(master).warnings
    return "\n".join(layout_of(master).warnings)


def test_feed_that_stands_still_is_reported_after_five_minutes(site):
    master = site.start(Scheduler(name="one"), Scheduler(name="two"))
    (lock := layout_of(master)._feed._loading).acquire()
    master.push("a")
    assert not stalls_after(site, master, *CHECKS)
    assert stalls_after(site, master, CHECK_S) == (
        "stalled scheduler: a change waits for 'one' and 1 more, "
        "but none was finished for 5 minutes"
    )
    lock.release()
    site.settle()
    assert not stalls_after(site, master, CHECK_S)
    assert site.said("warning: stalled") == site.said("no longer stalled") == 1


def test_delivery_that_stands_still_is_reported_only_by_its_own_master(site):
    master, other = (site.start(Reporter([EVENT])) for _ in range(2))
    layout_of(master)._reports.loop.stop()
    master.mq.produce(EVENT, {})
    assert "an event waits for 'mail'" in stalls_after(site, master, *CHECKS, CHECK_S)
    assert not stalls_after(site, other)


def test_check_that_hangs_is_a_stall(site):
    master = site.start(Scheduler())
    master.db.pool.run_a_call = bool
    assert not stalls_after(site, master, *CHECKS)
    assert "scheduler: its check has not answered" in stalls_after(site, master, CHECK_S)
    del master.db.pool.run_a_call
    site.settle()
    assert not stalls_after(site, master)


@pytest.mark.parametrize("events", [1, IN_FLIGHT_MAX + 1])
def test_mail_server_that_hangs_is_no_stall(site, events):
    master = site.start(Reporter([EVENT], server := site.pause()))
    for nth in range(events):
        master.mq.produce(EVENT, {"nth": nth})
    assert not stalls_after(site, master, *CHECKS, *CHECKS)
    assert len(server.waiting) == min(events, IN_FLIGHT_MAX)


@pytest.mark.parametrize("case", ["disabled", "database outage", "suspended process"])
def test_scheduler_is_exempt(site, case):
    master = site.start(Scheduler({"a": site.pause()}))
    master.push("a")
    if case == "disabled":
        site.sql("UPDATE schedulers SET enabled = 0")
    elif case == "database outage":
        layout_of(master)._link.suspend = print
        layout_of(master).database_changed(is_answering=False)
    leaps = [CHECK_S, 10 * STALLED_S] if case == "suspended process" else 2 * CHECKS
    assert not stalls_after(site, master, *leaps)
