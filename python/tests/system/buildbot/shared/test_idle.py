"""An idle master costs the same whatever the length of its queue, and still finds lost work."""

from __future__ import annotations

import time

import pytest

from tests.support.scale import HANG, report

from .farm import SUCCESS

IDLE_S = 30
METER = """
import sqlalchemy as sa
master.queries = []
sa.event.listen(sa.Engine, "before_cursor_execute", lambda *call: master.queries.append(call[2]))
"""
READING = "import time; return len(master.queries), time.process_time()"
# Returns how often the queue was read during ten sweeps for requests and for reservations.
SWEEPS = """
backlog = master.service_manager.namedServices["Holdfast"].layout._backlog
locks = master.botmaster.namedServices.get("holdfast-locks")
master.queries.clear()
for _ in range(10):
    await backlog._sweep()
    if locks:
        await locks.reservations.review()
    await master.botmaster.brd._waitForFinish()
return sum("buildrequests.builderid" in query for query in master.queries)
"""
# Buildbot's first pass over 4,000 new requests takes a minute, and is not what is measured.
SHORT_PASSES = """
class Short(master.botmaster.brd.BuildChooser):
    left = 3

    def _getNextUnclaimedBuildRequest(self):
        self.left -= 1
        return super()._getNextUnclaimedBuildRequest() if self.left > 0 else None

master.botmaster.brd.BuildChooser = Short
"""


def request(host, builder, count=1):
    """Adds build requests without a message."""
    body = f"""
    source = dict(codebase="", repository="", project="", branch="", revision={builder!r})
    builderid = await master.data.updates.findBuilderId({builder!r})
    await master.db.buildsets.addBuildset([source], "a test", {{}}, [builderid] * {count}, False)
    """
    assert host.ask(body) is None


@pytest.fixture(scope="module")
def farm(new_farm):
    with new_farm(a={}) as farm:
        farm.start()
        farm.hosts[0].ask(METER)
        yield farm


@pytest.mark.parametrize("lock", ["MasterLock", "HoldfastLock"])
def test_unchanged_queue_is_not_read_again(farm, lock):
    [host] = farm.hosts
    host.reconfigure(blocked_by=lock)
    with farm.holding("gate"):
        host.hook(lock, "gate")
        farm.running(lock, "gate")
        request(host, "blocked", 2)
        farm.wait(lambda: host.ask(SWEEPS) == 0, "the queue is left alone")
    farm.check()
    host.reconfigure(blocked_by=None)


def test_pass_that_fails_is_repeated(farm):
    [host] = farm.hosts
    host.ask("master.botmaster.builders['quick'].canStartBuild = lambda *_: 1 / 0")
    request(host, "quick")
    host.wait_log("ZeroDivisionError")
    host.ask("del master.botmaster.builders['quick'].canStartBuild")
    host.ask(SWEEPS)
    farm.wait(lambda: farm.results("quick") == [SUCCESS], "it is built")


@pytest.mark.full
@pytest.mark.timeout(30 * HANG)
@pytest.mark.parametrize("mode", ["stock", "MasterLock", "HoldfastLock"])
def test_cost_of_blocked_requests(new_farm, mode):
    with new_farm(a={}) as farm, farm.holding("gate"):
        [host] = farm.hosts
        if mode == "stock":
            host.write_config(blocked_by="MasterLock", plugin=None, mq="simple")
        else:
            host.write_config(blocked_by=mode, plugin={**farm.plugin, "lease": 10})
        farm.start()
        host.ask(METER)
        host.hook("held", "gate")
        farm.running("held", "gate")
        counts = []
        for before, length in ((0, 0), (0, 400), (400, 4000)):
            assert host.ask(SHORT_PASSES) is None
            if length:
                request(host, "blocked", length - before)
            # The next sweep finds them.
            time.sleep(10)
            host.ask("await master.botmaster.brd._waitForFinish()")
            assert host.ask("del master.botmaster.brd.BuildChooser") is None
            first = host.ask(READING)
            time.sleep(IDLE_S)
            queries, cpu = (after - one for one, after in zip(first, host.ask(READING)))
            what = f"shared database, {mode}: {IDLE_S} idle seconds with {length} blocked requests"
            report(what, f"{queries} queries, {cpu:.2f} s of CPU")
            counts.append(queries)
        host.kill()
        # Buildbot's heartbeat falls into every other measurement.
        assert max(counts) - min(counts) <= 40
