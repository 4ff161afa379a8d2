"""A site that comes from the separate layout continues its polls where the cluster says."""

from __future__ import annotations

import json

import pytest
from buildbot.changes.base import ChangeSource

from holdfast.buildbot.core.stored import COPIES, MARKS_CLASS, SESSION_SECRET, copy_name, mode_name
from holdfast.buildbot.polling import poll_times
from holdfast.buildbot.polling.identity import key_of
from holdfast.buildbot.shared.services.migration import SLACK_S
from holdfast.state import Object, StateItem

from .masters import START
from .services import POLL_S, Poller, Scheduler

REVISION = 7


def put(site, class_name, **values):
    items = [StateItem(key, text.encode(), REVISION) for key, text in values.items()]
    site.cluster.state[Object(1, "poller", class_name)] = items


@pytest.fixture(autouse=True)
def _separate_past(site):
    """The database has seen one commit, and the cluster two."""
    site.sql("INSERT INTO masters VALUES (9, 'old', 'old', 0, ?)", START)
    site.sql("INSERT INTO objects VALUES (1, 'poller', 'Poller'), (2, ?, ?)", *COPIES)
    site.sql("INSERT INTO object_state VALUES (1, 'seen', '1')")
    put(site, "Poller", seen="2", foreign="no JSON")


def test_source_waits_for_the_progress_and_the_marks_in_the_cluster(site):
    added = key_of({"revision": "c", "author": "ann", "comments": "", "branch": "main"})
    put(site, MARKS_CLASS, **{added: "1"})
    put(site, poll_times.CLASS_NAME, poll='{"finished_at": null}')
    site.cluster.is_down = True
    site.start(Poller("abcd"))
    site.wait(2, 2)
    assert (site.owners(), site.said("change sources wait")) == ([], 1)
    site.cluster.is_down = False
    site.wait(2, 2)
    assert (site.changes(), site.state("poller")) == (["d"], {"seen": 4})
    assert not site.statements("migration", during=site.wait)


@pytest.mark.parametrize(
    ("age_s", "copied", "changes"),
    [(POLL_S + SLACK_S, 6, "c"), (POLL_S + SLACK_S + 1, 6, "bc"), (0, REVISION, "bc")],
    ids=["cluster is newer", "has run without the plug-in", "has had the last write"],
)
def test_newer_progress_wins(site, age_s, copied, changes):
    put(site, poll_times.CLASS_NAME, poll=json.dumps({"finished_at": START - age_s}))
    site.sql("INSERT INTO object_state VALUES (2, ?, ?)", copy_name(1, "seen"), f'"x/{copied}"')
    site.start(Poller("abc"), ChangeSource(name="listener"))
    site.wait(2, 2)
    assert site.changes() == list(changes)


def test_source_that_was_not_shared_goes_on_from_the_database(site):
    site.sql("INSERT INTO object_state VALUES (2, ?, ?)", mode_name("poller"), '"unshared"')
    site.start(Poller("abc"))
    site.wait(2, 2)
    assert site.changes() == ["b", "c"]


def test_source_that_has_the_web_servers_name_brings_no_session_secret(site):
    name, class_name, key = SESSION_SECRET
    site.cluster.state[Object(2, name, class_name)] = [StateItem(key, b'"known"', REVISION)]
    site.start(Poller("abc"), ChangeSource(name=name))
    site.wait(2, 2)
    assert site.said("moved from the separate") == 1
    assert site.sql("SELECT value_json FROM object_state WHERE name = ?", key) == []


def test_slower_masters_do_not_set_the_progress_back(site):
    site.cluster.delay = pause = site.pause()
    site.start(Poller("abc"))
    site.start(Poller("abc"))
    site.wait()
    site.start(Poller("abc"))
    pause.let_one_pass()
    site.wait()
    assert len(pause.waiting) == 1
    pause.end()
    assert (site.state("poller"), site.said("moved from the separate")) == ({"seen": 3}, 1)


def test_cluster_is_read_only_when_all_sources_are_configured(site):
    master = site.start()
    site.wait()
    master.reconfigure(Poller(), Scheduler({"activate": (pause := site.pause())}))
    site.wait()
    assert (len(list(master.change_svc)), site.cluster.asked) == (1, [])
    pause.end()
    site.wait()
    assert site.state("poller") == {"seen": 2}
