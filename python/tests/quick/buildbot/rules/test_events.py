"""Which messages the site's services get while the role moves, and how many are held."""

# guarantee: custom-code-runs-unchanged

from __future__ import annotations

import pytest
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from holdfast.buildbot.shared.standby.events import CLOSED, HELD_MAX, HELD_S, OPENED
from holdfast.buildbot.shared.standby.presence import Presence

TICK = ("own", "tick")


class Meter(BuildbotService):
    name = "meter"

    def __init__(self):
        super().__init__()
        self.ready, self.ticks = defer.Deferred(), []

    async def reconfigService(self):  # noqa: N802
        await self.ready
        await self.master.mq.startConsuming(self.tick, TICK)

    def tick(self, _key, nth):
        self.ticks.append(nth)


def inherit(world, meter, messages):
    """Starts a master that has heard these messages since another one stopped its services."""
    heir = world.join()
    for message in [(TICK, "early"), (CLOSED, {"master": 0, "workers": []}), *messages]:
        heir.mq.impl.deliver(*message)
    heir.open([meter])
    return heir


@pytest.mark.parametrize(
    ("count", "seconds", "is_held"),
    [(HELD_MAX, 1, True), (HELD_MAX + 1, 1, False), (2, HELD_S - 1, True), (2, HELD_S, False)],
)
def test_messages_wait_for_a_slow_service_within_limits(world, count, seconds, is_held):
    heir = inherit(world, meter := Meter(), [(TICK, nth) for nth in range(count)])
    world.wait(seconds)
    meter.ready.callback(None)
    world.wait(0.5)
    heir.mq.produce(TICK, "late")
    assert meter.ticks == [*range(count if is_held else 0), "late"]


def test_standby_forgets_the_messages_that_another_heir_has_taken(world):
    inherit(world, meter := Meter(), [(TICK, 1), (OPENED, {})])
    meter.ready.callback(None)
    world.wait()
    assert (meter.running, meter.ticks) == (True, [])


@pytest.mark.parametrize(
    ("heard", "is_here", "told"),
    [
        ("+-+", False, "+-+"),
        ("++-", True, "+-+"),  # The old master's logout is late.
        ("+-", True, "+"),  # The clean-up after a dead master is late.
        ("-", False, "+-"),
    ],
)
def test_logins_and_logouts_alternate_and_the_last_one_is_true(heard, is_here, told):
    keys = {"+": ("workers", "7", "connected"), "-": ("workers", "7", "disconnected")}
    presence = Presence(lambda: [7] if is_here else [])
    got = [key for sign in heard for key, _ in presence.told(keys[sign], {})]
    assert got == [keys[sign] for sign in told]
