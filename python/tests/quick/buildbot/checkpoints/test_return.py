"""The role returns to the preferred master only if the site loses nothing by that."""

from __future__ import annotations

import pytest
from buildbot.changes.filter import ChangeFilter

from holdfast.buildbot.separate.checkpoints import duties, layout, role

from .parts import QUEUEING, scheduler

RETURN_S = duties.IDLE_S + 2 * role.WISH_S


@pytest.fixture(autouse=True)
def _wish_at_once(monkeypatch):
    monkeypatch.setattr(role, "HOME_S", 0)


def building(*branches):
    return {"schedulers": lambda: [scheduler(change_filter=ChangeFilter(branch=list(branches)))]}


def test_role_returns_only_to_the_same_configuration(site):
    a, b = site.pair(**building("main"))
    a.kill(), b.reconfigure(**building("main", "new"))
    a = a.restart()
    site.wait(RETURN_S)
    assert (a.hook("r", branch="new").code, b.steps) == (200, ["job r"])
    assert "although a is preferred, because their configurations differ" in b.warnings
    assert "PYTHONHASHSEED" in b.warnings
    assert site.log.count("although a is preferred") == 1
    a.reconfigure(**b.config), site.wait(RETURN_S)
    assert (a.role, a.warnings, b.warnings) == ("active", "", "")


def test_unknown_configurations_do_not_count_as_the_same(site, monkeypatch):
    monkeypatch.setattr(layout, "digests_of", lambda *_: None)
    a, b = site.pair(**QUEUEING)
    a = a.restart()
    site.wait(RETURN_S)
    assert (b.role, "cannot be compared" in b.warnings) == ("active", True)
    a.kill(), site.wait(RETURN_S)
    assert b.warnings == ""


@pytest.mark.parametrize("is_copy", [False, True])
def test_new_database_is_preferred_only_by_name(site, is_copy):
    a, b = site.pair(**QUEUEING)
    a.hook("history"), a.kill()
    a = site.start("a", b.database if is_copy else None, **QUEUEING)
    # A master watches a copy for a minute.
    site.wait(RETURN_S + 70 * is_copy)
    assert (a.role, b.role) == ("standby", "active")
    # One turn as the active master does not bring the history back.
    b = b.restart()
    assert a.role == "active"
    a = a.restart()
    site.wait(RETURN_S)
    assert (b.role, site.log.count("is not preferred")) == ("active", 1)
    for one in (a, b):
        one.plugin.update(preferred="a"), one.reconfigure()
    site.wait(RETURN_S)
    assert a.role == "active"


def test_new_database_is_not_preferred_after_it_has_run_the_site_alone(site):
    a = site.start("a", **QUEUEING).replace("a")
    b = site.start("b", **QUEUEING)
    a.hook("r"), a.restart(), site.wait(RETURN_S)
    assert b.role == "active"
