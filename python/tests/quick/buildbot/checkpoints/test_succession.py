"""Which database may continue from which checkpoint, and which work it then has."""

from __future__ import annotations

import contextlib
from dataclasses import asdict, replace

import pytest

from holdfast.buildbot.separate.checkpoints import local, moves, reading, succession
from holdfast.buildbot.separate.checkpoints.records import joined, value_of
from holdfast.buildbot.separate.checkpoints.succession import Head, Membership, Own, Verdict
from holdfast.buildbot.separate.checkpoints.tables import Tables
from holdfast.buildbot.separate.checkpoints.touches import Touches

from ..edges import Database

HEAD = Head("site", "a", "a", "tenure", "first", parent_top=5, cluster="here", count=2, top=9)
OWN = Own("a", Membership("site"), "first", 9)


@pytest.mark.parametrize(
    ("head", "own", "verdict"),
    [
        ({"parent": "old"}, {"membership": Membership("old"), "top": 5}, Verdict.ADOPT),
        ({"parent": "old"}, {"membership": Membership("old"), "top": 6}, Verdict.FOREIGN),
        ({"parent": "old"}, {"membership": Membership("other"), "top": 5}, Verdict.FOREIGN),
        ({}, {"membership": Membership(), "top": 5}, Verdict.FOREIGN),
        ({}, {"membership": Membership(founding="site")}, Verdict.ADOPT),
        ({}, {"schema": "new"}, Verdict.ADOPT),
        ({}, {"schema": "new", "top": 8}, Verdict.SCHEMA),
        ({}, {"schema": "new", "name": "b"}, Verdict.SCHEMA),
    ],
)
def test_database_adopts_only_if_its_ids_and_columns_mean_the_same(head, own, verdict):
    assert succession.judge(replace(HEAD, **head), replace(OWN, **own), "here", None) is verdict


@pytest.mark.parametrize(
    ("found", "cluster", "is_replaced"),
    [
        ({}, "here", True),
        ({}, "restored", False),
        ({"floor": 1}, "restored", True),
        ({"floor": 1, "site": "other"}, "restored", False),
    ],
)
def test_restored_cluster_replaces_a_master_only_with_a_later_tenure(found, cluster, is_replaced):
    found = replace(HEAD, tenure="other", **found)
    assert succession.is_replaced(HEAD, found, cluster) is is_replaced


@pytest.mark.parametrize("membership", [Membership("old"), Membership(former="old")])
def test_new_site_skips_the_ids_of_its_parent(membership):
    head = succession.founded(replace(OWN, membership=membership))
    assert (head.parent, head.floor > succession.GAP) == ("old", True)


@pytest.fixture
def tables():
    """Has one incomplete buildset, which no checkpoint has."""
    with contextlib.closing(Database().sql) as database:
        database.execute("insert into buildsets (submitted_at) values (0)")
        yield Tables(database)


def checkpoint(tables, head, **more):
    reader = reading.Reader(Touches(), {})
    reader.read(tables, reading.Debts(), 0, is_audit=False)
    return {**value_of(joined(reader.entries.texts)), "head": asdict(head), **more}


def has_work(tables):
    return not tables.value("select complete from buildsets")


@pytest.mark.parametrize("name", "ab")
def test_only_the_last_master_keeps_its_work_as_a_standby(tables, name):
    moves.join(tables, HEAD, {}, replace(OWN, name=name))
    assert has_work(tables) == (name == "a")


@pytest.mark.parametrize("last", [None, replace(HEAD, schema="old")])
def test_chosen_or_upgraded_database_keeps_its_work(tables, last):
    _, found = moves.take(tables, last, {"set/1": "old columns"}, OWN, 1)
    assert (has_work(tables), found) == (True, {})


@pytest.mark.parametrize(
    ("copy", "counts"), [({"count": 3}, True), ({}, False), ({"count": 3, "tenure": "old"}, False)]
)
def test_own_copy_counts_only_if_it_continues_the_clusters_checkpoint(tables, copy, counts):
    own = checkpoint(tables, replace(HEAD, **copy), unconfirmed=[])
    local.put(tables, local.COPY, own)
    _, found = moves.take(tables, HEAD, checkpoint(tables, HEAD), OWN, 1)
    assert (found == own, local.get(tables, local.COPY) == own) == (counts, counts)
