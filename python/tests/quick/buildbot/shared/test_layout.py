"""How the shared layout follows a master's start, its settings and its database."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from buildbot.config import ConfigErrors
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from holdfast import __version__
from holdfast.buildbot import HoldfastOne
from holdfast.buildbot.core.outage import Withheld
from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.shared.standby import configuration

from .services import Scheduler


def layout_of(master):
    return master.service_manager.namedServices["Holdfast"].layout


@pytest.mark.parametrize(
    ("before", "after"),
    [({}, {"standby": True}), ({}, {"is_stock": True}), ({"is_stock": True}, {})],
)
def test_reconfiguration_turns_neither_the_layout_nor_standby_on_or_off(site, before, after):
    master = site.start(Scheduler(), **before)
    master.reconfigure(Scheduler(), **after)
    assert site.said("on or off; restart the master") == 1
    master.push("a")
    assert site.built() == ["a"]


def test_unfit_database_is_not_joined(site, monkeypatch):
    monkeypatch.setattr(dialects, "unfit", lambda *_, **__: "it has no row locks")
    site.start()
    assert site.take_errors() == [ConfigErrors]
    assert (site.said("it has no row locks"), site.state("members")) == (1, {})


@pytest.mark.parametrize("is_running", [True, False])
def test_master_joins_beside_a_row_without_epochs_only_if_it_does_not_beat(site, is_running):
    old = site.start(name="old")
    membership = layout_of(old)._membership
    membership._me = replace(membership._me, sends_epoch=False, release=None)
    site.wait()
    if not is_running:
        site.running.remove(old)
    site.start()
    site.wait(5)
    releases = [row["release"] for name, row in site.state("members").items() if name.isdigit()]
    assert releases == ([None] if is_running else [None, __version__])
    assert site.said("the plugin of old is too old; stop all masters") == is_running
    assert site.take_errors() == [ConfigErrors] * is_running


def test_only_new_settings_make_a_new_link_to_the_cluster(site):
    master = site.start()
    link = master.mq.impl.bus
    master.reconfigure(silence=["bot"])
    assert master.mq.impl.bus is link
    master.reconfigure(lease=20)
    assert master.mq.impl.bus is not link


def test_silent_database_stops_only_the_services_that_have_no_fence(site):
    bot, scheduler = BuildbotService(name="bot"), Scheduler()
    master = site.start(HoldfastOne(bot), scheduler)
    link, calls = master.mq.impl.bus, []
    link.suspend, link.resume = lambda _: calls.append("suspend"), lambda: calls.append("resume")
    assert bot.running
    master.db.pool.run_a_call = bool
    layout_of(master).database_changed(False)
    site.settle()
    assert (bool(bot.running), layout_of(master).has_lease) == (False, None)
    del master.db.pool.run_a_call
    layout_of(master).database_changed(True)
    site.wait()
    assert (bool(bot.running), scheduler.events, calls) == (
        True,
        ["activate"],
        ["suspend", "resume"],
    )


def test_master_exits_when_stock_buildbot_has_declared_it_dead(site):
    master = site.start()
    site.sql("UPDATE masters SET active = 0")
    with pytest.raises(Withheld):
        site.result(master.db.masters.setMasterState(master.masterid, True))
    assert master.exit_code == 75


def test_standby_takes_the_schedulers_of_a_master_that_stops(site, monkeypatch):
    monkeypatch.setattr(configuration, "threads", SimpleNamespace(deferToThread=defer.execute))
    a, b = (site.start(Scheduler(), standby=True) for _ in range(2))
    site.wait(1, 1, 1)
    assert (a.status["role"], b.status["role"], site.owners()) == ("active", "standby", [1])
    assert [layout_of(x)._is_working() for x in (a, b)] == [True, False], "a standby cannot stall"
    stopped = a.stop()
    site.wait(1, 1, 1)
    b.push("a")
    assert (len(stopped), b.status["role"], site.built()) == (1, "active", ["a"])
