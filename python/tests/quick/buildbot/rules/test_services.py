"""Services that fail, and reconfigurations that hang, while the role moves."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import contextlib

import pytest
from buildbot.changes.base import ChangeSource
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from holdfast.buildbot.gates.reconfiguration import OVERDUE_S

from .masters import Supervisor


class Bot(BuildbotService):
    name = "bot"

    def reconfigService(self, work=lambda: None):  # noqa: N802
        return work()


class Source(Bot, ChangeSource):
    name = "source"


class Eager(ChangeSource):
    def startService(self):  # noqa: N802
        return super().startService()


def test_source_with_its_own_start_waits_for_the_role_unless_it_runs_everywhere(world):
    world.start()
    standby = world.start(bot := Bot())
    sources = standby.config.change_sources = [Eager(name="gated"), Eager(name="free"), Source()]
    standby.config.services["Holdfast"].everywhere = {"free"}
    world.result(standby.change_svc.reconfigServiceWithBuildbotConfig(standby.config))
    services = standby.role._services
    assert not any(map(services.moves, [*sources[1:], Bot()]))
    for change, running in [
        (services.pause, [0, 0, 1, 1]),
        (services.open, [1, 1, 1, 1]),
        (services.pause, [0, 1, 1, 1]),
        (services.close, [0, 0, 1, 1]),
        (services.open, [1, 1, 1, 1]),
    ]:
        world.result(change())
        assert [one.running for one in (bot, *sources)] == running


def test_service_that_fails_is_reported_until_a_reconfiguration_starts_it(world):
    supervisor, starting = Supervisor(), defer.Deferred()
    master = world.start(Bot(lambda: starting), supervisor=supervisor)
    world.wait(11)
    assert (master.state, supervisor.standing.starting_services) == ("active", ["bot"])
    starting.errback(error := OSError())
    world.wait()
    assert supervisor.standing.failed_services == {"bot": error}
    master.begin_reconfiguration(Bot())
    world.wait()
    assert (supervisor.standing.failed_services, supervisor.standing.starting_services) == ({}, [])


@pytest.mark.parametrize(
    "place", ["master.cfg", "builders", "old service", "new service", "source"]
)
@pytest.mark.parametrize("is_clean", [True, False])
def test_role_moves_in_spite_of_a_reconfiguration_which_then_opens_nothing(world, place, is_clean):
    hang, source = defer.Deferred(), Source()
    services = [Bot(), Bot(name="removed")]
    old, heir = world.start(*services), world.start(successor := Bot())
    world.result(source.setServiceParent(old.change_svc))
    assert source.active
    old.begin_build()
    old.reactor.threads.is_holding = place == "master.cfg"
    old.before_services = hang if place == "builders" else None
    if place == "source":
        old.after_services = lambda: source.reconfigServiceWithSibling(Source(lambda: hang))
    services += [
        Bot(lambda: hang if place == "old service" else None),
        Bot(lambda: hang if place == "new service" else None, name="new"),
    ]
    old.begin_reconfiguration(*services[2:])

    world.wait(1)

    def has_nothing_open_beside_its_heir():
        if heir.state == "active":
            assert not any([source.active, *(one.running for one in services)])
            assert world.sql("SELECT * FROM changesource_masters") == []

    world.checks.append(has_nothing_open_beside_its_heir)
    old.botmaster.cleanShutdown() if is_clean else old.begin_stop()
    world.wait(OVERDUE_S - 2)
    assert (old.state, successor.running) == ("active", False)
    world.wait(10)
    assert (heir.state, successor.running) == ("active", True)
    assert old.initLock.locked == (is_clean and place in ("builders", "source"))
    old.reactor.threads.held.pop()() if place == "master.cfg" else hang.callback(None)
    world.wait()
    assert not old.initLock.locked


def test_service_that_cannot_be_cancelled_keeps_the_role_and_is_named(world):
    waits = []

    async def insist():
        while True:
            waits.append(defer.Deferred())
            with contextlib.suppress(defer.CancelledError):
                return await waits[-1]

    old, heir = world.start(Bot()), world.start()
    old.begin_build()
    old.begin_reconfiguration(Bot(insist))
    old.botmaster.cleanShutdown()
    world.wait(OVERDUE_S + 5)
    assert old.state == "active"
    assert "cannot be cancelled" in old.role.status()["held"][0]
    waits[-1].callback(None)
    world.wait(4)
    assert heir.state == "active"
