"""A master frees the build requests of its database's former masters, unless they are outdated."""

from __future__ import annotations

import pytest
from buildbot.db.model import Model

from holdfast.buildbot.core.outage import PAUSE_S
from holdfast.buildbot.separate.crashed import RECENT_S, USE_MAX_S

from .surroundings import outage

CLAIMANTS = Model.buildrequest_claims.c.masterid
AGE_S = 3 * USE_MAX_S


@pytest.fixture(autouse=True)
def _request_of_a_stopped_master(world):
    world.neighbour(active=0, age=AGE_S)
    then = int(world.reactor.seconds()) - AGE_S
    db = world.master.db
    builderid = world.result(db.builders.findBuilderId("b"))
    stamp = {"codebase": "", "project": "", "repository": "", "branch": None, "revision": None}
    world.result(db.buildsets.addBuildset([stamp], "", {}, [builderid], waited_for=False))
    world.execute(Model.buildsets.update().values(submitted_at=then))
    world.execute(Model.buildrequest_claims.insert().values(brid=1, masterid=7, claimed_at=then))


@pytest.mark.parametrize(("used_s", "claimants"), [(USE_MAX_S, []), (USE_MAX_S + 1, [7])])
def test_request_rests_if_the_database_was_used_for_over_a_day_since(world, used_s, claimants):
    world.neighbour(8, active=0, age=RECENT_S + used_s)
    world.neighbour(9, active=0, age=RECENT_S)
    world.configure()
    assert world.column(CLAIMANTS) == claimants
    assert world.log.count("old build requests of neighbour7 are not built") == len(claimants)


def test_use_before_the_masters_last_sign_of_life_does_not_count(world):
    world.neighbour(8, active=0, age=2 * AGE_S)
    # As after `buildbot upgrade-master`.
    world.execute(Model.masters.update().where(Model.masters.c.id == 7).values(last_active=0))
    world.configure()
    assert world.column(CLAIMANTS) == []


@pytest.mark.parametrize(("error", "claimants"), [(outage, []), (ValueError, [7])])
def test_freeing_is_repeated_only_after_an_outage(world, error, claimants):
    world.database.fail("DELETE FROM buildrequest_claims", error)
    world.configure()
    assert world.column(CLAIMANTS) == [7]
    world.database.mend()
    world.wait(PAUSE_S)
    assert world.column(CLAIMANTS) == claimants
    assert len(world.log.take_errors()) == len(claimants)
