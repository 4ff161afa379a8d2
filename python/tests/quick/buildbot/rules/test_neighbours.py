"""What a master keeps, or leaves alone, because another master's configuration differs."""

# guarantee: lossless-clean-stop

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from buildbot.schedulers.triggerable import Triggerable

from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.shared.standby.role import FRESH_S

from .masters import World
from .test_role import drain


def connected_worker(name: str, workerid: int) -> Mock:
    worker = Mock(workerid=workerid, workerforbuilders={})
    worker.name = name
    return worker


@pytest.mark.parametrize(("workerid", "is_sole"), [(1, False), (2, True)])
def test_proxy_may_not_take_workers_from_a_master_without_the_setting(
    world: World, workerid: int, is_sole: bool
) -> None:
    active, plain = world.start(), world.join()
    plain.membership.configure(ClusterSettings(standby=False))
    active.workers.services.append(connected_worker("w", 1))
    connect = "INSERT INTO connected_workers (masterid, workerid) VALUES (?, ?)"
    world.sql(connect, plain.masterid, workerid)
    world.wait(FRESH_S + 2)
    assert active.role._is_sole() == is_sole


def test_drain_keeps_the_workers_of_a_triggered_builder_that_the_heir_lacks(world: World) -> None:
    old, heir = drain(world)
    scheduler = Mock(Triggerable, builderNames=["common", "retired"])
    old.scheduler_manager.services.append(scheduler)
    for name in (*scheduler.builderNames, "untriggered"):
        config = SimpleNamespace(workernames=[f"for-{name}"])
        old.botmaster.builders[name] = SimpleNamespace(building=[], config=config)
    world.sql("INSERT INTO builders (id, name, name_hash) VALUES (7, 'common', 'common')")
    world.sql("INSERT INTO builder_masters (builderid, masterid) VALUES (7, ?)", heir.masterid)
    release = old.role._workers.release_idle = Mock()
    world.wait()
    release.assert_called_with({"for-retired"})
