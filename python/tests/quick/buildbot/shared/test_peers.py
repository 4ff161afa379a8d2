"""When another master counts as alive, as silent, and as due for a take-over."""

# guarantee: silent-masters-are-replaced, fast-standby-takeover

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.buildbot.shared.database.members import Leases, Member, Sighting
from holdfast.buildbot.shared.failover.peers import DEAD_S, WITHOUT_CLUSTER_S, Peers

from .stand_ins import Supervisor

OTHER = Member("e", 2, "other", lease_s=12, build_grace_s=30, lease_id=7, cluster="ours")
STANDBY = replace(OTHER, has_standby=True)
TWIN = replace(STANDBY, home=Supervisor.home)
ENDED, LIVE = Leases("ours", {}), Leases("ours", {"other": 7})


def ended(member, heir="heir"):
    return replace(member, epoch=None, heir=heir)


def see(peers, *members, after_s=0.5, leases=LIVE):
    peers.sighted([Sighting(one, one.text, is_stock=False) for one in members], after_s)
    peers.judge_twins()
    peers.judge(peers.suspects(), leases)
    return peers


def watching(**options):
    """Returns peers that have read the database before, so that a new row is a beat."""
    return see(Peers(**options))


def seconds_until(is_met, peers, member, leases):
    for half_seconds in range(int(2 * WITHOUT_CLUSTER_S) + 1):
        if is_met(see(peers, member, leases=leases(half_seconds / 2))):
            return half_seconds / 2
    return None


SILENCES = {
    "lease has ended": (OTHER, lambda _: ENDED, 8),
    "lease is live": (OTHER, lambda _: LIVE, None),
    "no cluster": (OTHER, lambda _: None, WITHOUT_CLUSTER_S),
    "new cluster": (OTHER, lambda _: LIVE._replace(cluster="new"), 12),
    "shortest lease": (replace(OTHER, lease_s=0.5), lambda _: ENDED, 1),
    "standby is dead": (STANDBY, lambda _: ENDED, DEAD_S),
    "row of 0.4.0": (replace(STANDBY, cluster=None), lambda _: LIVE, None),
    "and a new holder": (replace(STANDBY, cluster=None, name="dead"), lambda _: LIVE, DEAD_S),
    "standby is frozen": (STANDBY, lambda at: LIVE if at < 8 else ENDED, 12),
    "standby had no lease": (replace(STANDBY, lease_id=None), lambda _: ENDED, 12),
}


@pytest.mark.parametrize(("member", "leases", "after_s"), SILENCES.values(), ids=SILENCES)
def test_master_is_silent_without_beats_and_without_a_lease(member, leases, after_s):
    assert seconds_until(lambda x: x.is_silent(2), watching(), member, leases) == after_s


def test_standby_gets_two_leases_after_an_outage_that_it_may_have_shared():
    peers = see(watching(), STANDBY)
    peers.sighted(None, 0)
    assert not peers.is_silent(2)
    assert seconds_until(lambda x: x.is_silent(2), peers, STANDBY, lambda _: ENDED) == 24
    assert not see(peers, replace(STANDBY, beat=1), leases=ENDED).is_silent(2)


@pytest.mark.parametrize(
    ("member", "has_standby", "after_s"),
    [(STANDBY, True, 2), (STANDBY, False, 32), (OTHER, True, 38)],
)
def test_grace_is_skipped_only_between_standbys(member, has_standby, after_s):
    peers = watching(has_standby=has_standby)
    assert seconds_until(lambda x: x.is_due(x.by_id[2]), peers, member, lambda _: ENDED) == after_s


def test_take_over_is_due_again_when_its_heir_is_silent():
    members = ended(OTHER), replace(OTHER, masterid=3, epoch="heir", name="heir")
    peers = see(watching(), *members)
    assert (peers.is_silent(2), peers.is_due(peers.by_id[2])) == (True, False)
    assert see(peers, *members, after_s=8).is_due(peers.by_id[2])


@pytest.mark.parametrize(
    ("rows", "is_lively", "has_beaten"),
    [
        ([[]], False, False),
        ([[OTHER]], False, False),
        ([[], [OTHER]], True, True),
        ([[], [OTHER], [OTHER]], False, True),
        ([[], [ended(OTHER)]], False, False),
    ],
    ids=["absent", "first read", "new row", "same row", "ended"],
)
def test_only_a_row_that_has_just_changed_shows_life(rows, is_lively, has_beaten):
    peers = Peers()
    for members in rows:
        see(peers, *members, after_s=DEAD_S)
    assert peers.is_lively(2) == peers.is_foreign(OTHER) == is_lively != peers.is_alone()
    assert (peers.has_beaten("e"), peers.has_only_living_twins()) == (has_beaten, False)


@pytest.mark.parametrize(
    ("rows", "has_died"),
    [
        ([[], [STANDBY], [STANDBY]], True),
        ([[], [STANDBY], [ended(STANDBY)]], True),
        ([[], [STANDBY], [replace(STANDBY, beat=1)]], False),
        ([[], [OTHER], [OTHER]], False),
        ([[STANDBY], [STANDBY]], False),
        ([[], [ended(STANDBY)], [ended(STANDBY)]], False),
    ],
    ids=["silent", "taken over", "beats", "no standby", "never beat", "ended before"],
)
def test_partner_is_a_standby_that_was_seen_to_beat_before_it_died(rows, has_died):
    peers = Peers()
    for members in rows:
        see(peers, *members, after_s=60, leases=ENDED)
    assert peers.has_died_beside(2) == has_died


@pytest.mark.parametrize("twin", [TWIN, replace(STANDBY, epoch="here-1")], ids=["home", "lock"])
def test_only_the_supervisor_decides_about_a_twin(twin):
    supervisor = Supervisor()
    peers = see(see(Peers(supervision=supervisor), twin), twin, after_s=60, leases=ENDED)
    assert (peers.is_lively(2), peers.is_silent(2), peers.is_foreign(twin)) == (True, False, False)
    assert (peers.has_beaten(twin.epoch), peers.has_only_living_twins()) == (True, True)
    supervisor.ended.add(twin.epoch)
    assert (see(peers, twin).is_silent(2), peers.has_only_living_twins()) == (True, False)
    assert see(peers, twin, after_s=twin.build_grace_s).is_due(peers.by_id[2])


@pytest.mark.parametrize("member", [OTHER, ended(OTHER), ended(TWIN)])
def test_supervisor_vouches_only_for_epochs_of_its_directory(member):
    peers = see(Peers(supervision=Supervisor()), member)
    assert not peers.is_living_twin(member)
    assert (peers.has_beaten("e"), peers.has_beaten("here-0")) == (False, True)
