"""Changes wait for a master that is down, but not for one whose successor has a new host name."""

from __future__ import annotations

import pytest

from holdfast.buildbot.shared.database.configured import KEPT_S, Configured
from holdfast.buildbot.shared.services import succession
from holdfast.buildbot.shared.services.registry import RENEWAL_S

from .masters import START
from .services import Scheduler


def schedulers(names):
    return [Scheduler(name=name) for name in names]


def kept(site):
    """Returns the names of the schedulers for which changes are kept."""
    names = dict(site.sql("SELECT id, name FROM schedulers"))
    return "".join(sorted(names[int(id_)] for id_ in site.state("ledgers")))


@pytest.mark.parametrize(("name", "found"), [("new:/ci", [1, 2]), ("a:/ci", []), ("a:/new", [])])
def test_only_a_new_name_has_candidates_and_they_have_its_directory(name, found):
    assert list(succession.candidates(name, {1: "a:/ci", 2: "b:/ci", 3: "a:/web"})) == found


@pytest.mark.parametrize(
    ("mine", "others", "found"),
    [
        ({1}, [], set()),
        ({1}, [{1, 2}, {3, 4}, {1, 2}], {0, 2}),
        ({1}, [{1, 2, 3}], set()),
        ({1}, [set()], set()),
        (set(), [set()], {0}),
    ],
    ids=["first", "half is kept", "less is kept", "beside a web master", "web master"],
)
def test_predecessors_have_a_similar_configuration(mine, others, found):
    rows = {id_: Configured(frozenset(row)) for id_, row in enumerate(others)}
    assert succession.predecessors(Configured(frozenset(mine)), rows) == found


@pytest.mark.parametrize(
    ("end", "after_s", "left"),
    [("stop", 2, "a"), ("death", 2, "a"), ("stop", succession.OVERLAP_S, "ab")],
)
def test_predecessor_is_forgotten_if_it_ends_soon(site, end, after_s, left):
    old = site.start(*schedulers("ab"), name="old:/ci")
    new = site.start(*schedulers("a"), name="new:/ci")
    site.wait(after_s)
    new.reconfigure(*schedulers("a"))
    assert (kept(site), site.said("replaces")) == ("ab", 0)
    old.stop() if end == "stop" else site.running.remove(old)
    site.wait(10, 10, 2)
    assert kept(site) == left


def test_predecessor_may_be_forgotten_by_someone_else(site):
    old, _ = site.start(name="old:/ci"), site.start(name="new:/ci")
    old.stop()
    wants = "SELECT id FROM objects WHERE name = 'wants'"
    site.sql(f"DELETE FROM object_state WHERE name = '1' AND objectid IN ({wants})")
    site.wait()
    assert (list(site.state("wants")), site.said("replaces")) == (["2"], 0)


def test_successor_drops_what_its_predecessor_had_even_for_a_stopped_spare(site):
    for name in ("spare:/spare", "old:/ci"):
        site.start(*schedulers("ab"), name=name).stop()
    site.start(*schedulers("a"), name="new:/ci")
    assert kept(site) == "a"


def test_scheduler_that_the_last_running_master_drops_is_not_kept_for_a_stopped_one(site):
    site.start(*schedulers("abc")).stop()
    site.start(*schedulers("ab")).reconfigure(*schedulers("a"))
    assert kept(site) == "ac"


def test_row_is_written_only_when_it_has_changed_is_old_or_is_missing(site):
    master = site.start()
    master.reconfigure(Scheduler())
    assert not site.statements("holdfast.buildbot.Reports", during=site.wait)
    row = site.state("wants")["1"]
    assert (row["schedulers"], row["at"]) == ([1], START)
    site.wait(RENEWAL_S)
    assert site.state("wants")["1"]["at"] > START
    site.sql("DELETE FROM object_state WHERE value_json LIKE '%is_first_run%'")
    site.wait(2, 2)
    assert list(site.state("wants")) == ["1"]


def test_master_that_stays_away_is_forgotten_after_a_month(site):
    site.start(*schedulers("a")).stop()
    site.start()
    assert kept(site) == "a"
    site.wait(KEPT_S + 1)
    assert kept(site) == ""
