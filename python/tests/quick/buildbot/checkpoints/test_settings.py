"""A configuration that cannot have a standby is refused, with the remedy."""

from __future__ import annotations

import buildbot
import pytest
from buildbot.changes.base import ChangeSource
from buildbot.config import ConfigErrors
from buildbot.config.master import DBConfig, MasterConfig
from buildbot.db.pool import DBThreadPool
from buildbot.process.properties import Secret

from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.separate.checkpoints import local, settings
from holdfast.buildbot.separate.checkpoints.succession import Membership
from holdfast.buildbot.separate.checkpoints.tables import Tables
from holdfast.buildbot.separate.checkpoints.tenure import ROLE


@pytest.mark.parametrize(
    ("entries", "remedies"),
    [
        ({"db": DBConfig(Secret("url"))}, []),
        ({"db": DBConfig("postgresql:///ci")}, ["set database='shared'"]),
        ({"mq": {"type": "wamp"}}, ["remove c['mq']"]),
        ({"change_sources": [ChangeSource(name=ROLE)]}, ["another name"]),
    ],
)
def test_checkconfig_names_each_conflict(entries, remedies):
    config = MasterConfig()
    vars(config).update(entries)
    conflicts = list(settings.conflicts(config))
    assert len(conflicts) == len(remedies)
    assert all(map(str.endswith, conflicts, remedies))


@pytest.mark.parametrize(
    ("version", "is_reconfiguring", "remedy"),
    [("4.2.0", False, "so upgrade it"), ("4.3.0", True, "restart the master")],
)
def test_role_needs_a_start_of_a_fit_master(site, monkeypatch, version, is_reconfiguring, remedy):
    monkeypatch.setattr(buildbot, "version", version)
    a = site.create("a")
    a.master.db.pool, a.master.reconfig_active = DBThreadPool(a.engine, a.reactor), is_reconfiguring
    with a.database:
        local.record(Tables(a.database), Membership("site"))
    [error] = site.run(settings.choose(a.master, ClusterSettings(standby=True)))
    assert (type(error), remedy in str(error)) == (ConfigErrors, True)
    [layout] = site.run(settings.choose(a.master, ClusterSettings()))
    assert not layout.has_role
