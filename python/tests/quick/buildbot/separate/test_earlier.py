"""Each change source goes on from what releases 0.13.0 and 0.12.0 have stored for its master."""

# guarantee: one-poller-per-source, no-lost-change

from __future__ import annotations

import json

import pytest

from holdfast.buildbot.core.cluster import MASTER_CLASS
from holdfast.buildbot.core.outage import PAUSE_S
from holdfast.buildbot.core.stored import SLOTS
from holdfast.buildbot.polling import poll_requests, purge
from holdfast.buildbot.separate.slots import SAVED_CLASS

from .pollers import Git, Numbered, Pulls, at, owners, poll
from .services import SOURCE
from .surroundings import no_access
from .values import Value

SECOND = f"{SOURCE} #2"
URL, SECRET = "https://forge/app", "https://secret@forge/app"


def store(world, name, kind, **values):
    found = world.client.state.get_object_id(name, kind)
    for key, value in values.items():
        world.client.state.set(found, key, json.dumps(value).encode())


def ran_before(master, claim=SOURCE, source=SOURCE):
    """Leaves what a master of 0.13.0 has left, with a copy of the progress that is stale."""
    name, db = master.master.name, master.master.db
    master.result(db.state.getObjectId("Holdfast", "holdfast.buildbot.service.Holdfast"))
    master.result(db.changesources.findChangeSourceId(source))
    Value(master, source, "Git", "lastRev").copy = {"main": "stale"}
    master.client.masters.find_id(name)
    status = {"layout": "separate", "configured": {"change_sources": [claim]}}
    store(master, name, MASTER_CLASS, status=status)


def table(world, *slots, source=SOURCE, earlier=(), is_saved=True):
    listed = [
        {"settings": "x", "masters": list(names), "origin": origin} for names, origin in slots
    ]
    whole = {"slots": listed, "earlier": list(earlier), "is_saved": is_saved, "is_mixed": False}
    store(world, *SLOTS, **{source: whole})


@pytest.fixture
def two_slots(a, b):
    ran_before(a), ran_before(b, SECOND), table(a, ("a", None), ("b", None))
    store(a, SOURCE, "Git", lastRev={"main": "first"})
    store(a, SECOND, "Git", lastRev={"main": "second"})
    before = a.stored(*SLOTS)
    yield
    assert a.stored(*SLOTS) == before


@pytest.mark.usefixtures("two_slots")
def test_unshared_source_goes_on_from_its_slot_once(a, b):
    a.start(Git(), share=[]), b.start(Git(), share=[])
    assert (poll(a, "1"), poll(b, "2")) == ({"main": "first"}, {"main": "second"})
    b.configure(has_plugin=False), b.network.fail(error=no_access)
    b.start(Git(), share=[])
    assert poll(b, "3") == {"main": "2"}


@pytest.mark.usefixtures("two_slots")
def test_shared_source_stays_in_its_slot_until_the_last_old_master_has_its_progress(a, b):
    b.start(Git())
    assert (poll(b, "1"), owners(a)) == ({"main": "second"}, {SECOND: "b"})
    a.network.fail("ListState"), a.start(Git(), share=[]), a.wait(PAUSE_S)
    assert a.stored("a", MASTER_CLASS)["status"].keys() == {"layout", "configured"}
    a.network.mend()
    assert poll(a, "2") == {"main": "first"}
    assert poll(b, "3") == {"main": "1"}
    assert (owners(a), a.stored(SECOND, "Git")) == ({SOURCE: "b"}, {})


@pytest.mark.usefixtures("two_slots")
def test_slot_that_joins_another_catches_up(a, b):
    a.start(Git())
    assert poll(a, "1") == {"main": "first"}
    source = b.start(at("1", Git()))
    b.wait(PAUSE_S)
    assert (source.began_with, source.active) == ({"main": "second"}, False)
    assert poll(a, "2") == {"main": "1"}


def test_stale_copy_of_a_waiting_master_starts_no_poll(a, b):
    ran_before(a), ran_before(b), table(a, ("ab", None))
    store(a, SOURCE, "Git", lastRev={"main": "first"})
    a.start(Git())
    for _ in range(2):
        assert b.start(at("1", Git())).began_with is None
        b.configure(has_plugin=False)
    assert poll(a, "1") == {"main": "first"}


@pytest.mark.parametrize("share", [[], [SOURCE]])
def test_slot_that_nobody_has_owned_goes_on_from_its_origin(a, b, share):
    ran_before(a), ran_before(b, SECOND), table(a, ("a", None), ("b", 0))
    store(a, SOURCE, "Git", lastRev={"main": "first"})
    b.start(Git(), share=share)
    assert poll(b, "1") == {"main": "first"}


def test_pull_requests_and_positions_come_from_the_slot(a, b):
    ran_before(a, SECOND), ran_before(b, SECOND), table(a, ("c", None), ("ab", None))
    store(a, "owner/repo #2", "GitHubPullrequestPoller", pull_request1=1)
    store(a, SECOND, "Numbered", last_change=5)
    a.start(Pulls(), share=[]), b.start(Numbered(), share=[])
    assert (poll(a, 2), poll(b, 6)) == (1, 5)


@pytest.mark.parametrize("kind", ["Git", SAVED_CLASS])
def test_each_poller_takes_its_branches_from_release_0_12_0(a, b, kind):
    ran_before(a), ran_before(b)
    store(a, SOURCE, kind, lastRev={"main": "m", "refs/heads/release": "r"})
    if kind == SAVED_CLASS:
        table(a, ("c", None), ("b", -2), earlier="a")
    a.start(Git(), share=[]), b.start(Git(lambda ref: ref.endswith("release")), share=[])
    assert (poll(a, "1"), poll(b, "2")) == ({"main": "m"}, {"refs/heads/release": "r"})


def test_each_poller_takes_its_position_from_release_0_12_0(a, b):
    ran_before(a), ran_before(b)
    positions = {"3f140c417d4eb080": [5, "a"], "5989abc2d29809e1": [9, "b"]}
    store(a, SOURCE, "Numbered", last_change=9, holdfast_last_change=positions)
    a.start(Numbered(str.lower), share=[]), b.start(Numbered(str.upper), share=[])
    assert (poll(a, 10), poll(b, 11)) == (5, 9)


@pytest.mark.parametrize("share", [[], [URL]])
def test_name_with_a_login_is_used_as_long_as_an_old_master_may_and_then_removed(a, b, share):
    ran_before(a, SECRET, SECRET), ran_before(b, SECRET, SECRET)
    table(a, ("ab", None), source=SECRET)
    store(a, SECRET, "Git", lastRev={"main": "first"})
    store(a, *poll_requests.OBJECT, **{SECRET: None})
    a.start(Git(name=SECRET), share=share), a.wait(purge.PERIOD_S)
    assert (poll(a, "1"), owners(a)) == ({"main": "first"}, {SECRET: "a"} if share else {})
    b.start(Git(name=SECRET), share=share)
    b.wait(PAUSE_S), b.configure(has_plugin=False)
    assert poll(a, "2") == {"main": "1"}
    b.start(Git(name=SECRET), share=share)
    a.wait(2 * purge.PERIOD_S)
    assert "secret" not in a.everything
    assert poll(a, "3") == {"main": "2"}
