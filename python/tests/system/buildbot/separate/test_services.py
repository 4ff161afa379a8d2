"""Services that do not poll keep their state in the cluster, whatever the start order."""

# guarantee: one-poller-per-source

from __future__ import annotations

import json

from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import holdfast, reconfigure
from tests.support.cluster import wait_until

COUNTERS = """
from buildbot.util.service import BuildbotService
from buildbot.util.state import StateMixin
from tests.support.buildbot import cut
cut.install(basedir, {endpoints!r})

class Counter(StateMixin, BuildbotService):
    '''Counts its starts.'''

    def startService(self):
        from twisted.internet.defer import Deferred
        return Deferred.fromCoroutine(self._count())

    async def _count(self):
        await super().startService()
        self.found = await self.getState('count', 0)
        await self.setState('count', self.found + 1)

c['services'] += [Counter(name=f'counter-{{n}}') for n in range(5)]
"""
FOUND = "return [s.found for s in master.service_manager if s.name.startswith('counter')]"
COUNTED = FOUND.replace("s.found", "await s.getState('count')")
SET_IN_RECONFIG = """
await master.initLock.acquire()
try:
    [one] = [s for s in master.service_manager if s.name == 'counter-0']
    await one.setState('count', 10)
finally:
    master.initLock.release()
"""


def counts(cluster):
    """Returns the counts stored in the cluster."""
    with cluster.client(namespace="counters") as client:
        ids = [client.state.get_object_id(f"counter-{n}", "Counter") for n in range(5)]
        return [json.loads(client.state.get(one, "count").value) for one in ids]


def test_counters_count_every_start(cluster, site, monkeypatch):
    without = COUNTERS.format(endpoints=cluster.text)
    config = holdfast(cluster, "counters", []) + without
    master = site.master("counters", without)
    try:
        master.start().wait_running()
        assert master.ask(FOUND) == [0] * 5
        # Add the plug-in while the counters are running.
        reconfigure(master, config)
        master.stop()
        # Buildbot starts services in set order. This seed puts the plug-in between the counters.
        monkeypatch.setenv("PYTHONHASHSEED", "2")
        master.start().wait_running()
        assert master.ask(FOUND) == [1] * 5
        # Startup does not wait for the cluster, and counts made meanwhile are not lost.
        # guarantee: starts-without-the-cluster
        master.stop()
        (master.path / CUT).touch()
        master.start().wait_running()
        assert master.ask(FOUND) == [2] * 5
        assert counts(cluster) == [2] * 5
        (master.path / CUT).unlink()
        wait_until(lambda: counts(cluster) == [3] * 5, "the counts are lost")
        assert master.ask(COUNTED) == [3] * 5
        # A reconfiguration does not wait either, and state set during it is kept.
        (master.path / CUT).touch()
        assert master.ask(SET_IN_RECONFIG) is None
        (master.path / CUT).unlink()
        stands = [3, 3, 3, 3, 10]
        wait_until(lambda: counts(cluster) == [10, 3, 3, 3, 3], "what was set is lost")
        assert sorted(master.ask(COUNTED)) == stands
        # Removing the plug-in keeps the counts.
        reconfigure(master, without)
        assert sorted(master.ask(COUNTED)) == stands
    finally:
        master.stop()
