"""A message that is rebuilt from the database has the fields and types of Buildbot's own."""

# ruff: noqa: N802
from __future__ import annotations

from buildbot.schedulers.dependent import Dependent

from .services import Reporter, Scheduler

EVENTS = [
    ("changes", None, "new"),
    *((table, None, "new") for table in ("buildsets", "buildrequests", "builds")),
    ("builds", None, "finished"),
    *((table, None, "complete") for table in ("buildrequests", "buildsets")),
]


def types_of(value):
    if isinstance(value, dict):
        return {name: types_of(one) for name, one in value.items()}
    return type(value)(map(types_of, value)) if isinstance(value, (list, tuple)) else type(value)


def test_reporters_and_schedulers_get_the_types_of_stock(site):
    stock, scheduled = {}, {}

    class Upstream(Scheduler):
        def _changeCallback(self, key, msg, *more):
            scheduled[key] = msg
            return super()._changeCallback(key, msg, *more)

    class Downstream(Dependent):
        def _buildset_new_cb(self, key, msg):
            scheduled[key] = msg
            return super()._buildset_new_cb(key, msg)

        def _buildset_complete_cb(self, key, msg):
            scheduled[key] = msg
            return super()._buildset_complete_cb(key, msg)

    upstream, reporter = Upstream(), Reporter(EVENTS)
    downstream = Downstream(name="downstream", upstream=upstream, builderNames=["b"])
    master = site.start(upstream, downstream, reporter)
    master.mq.startConsuming(stock.__setitem__, (None, None, None))
    master.push("a", files=["file"], properties={"list": [1]}, when_timestamp=1)
    updates = master.data.updates
    buildid, _ = site.result(updates.addBuild(1, 1, 1))
    site.begin(updates.generateNewBuildEvent(buildid))
    site.begin(updates.finishBuild(buildid, 0))
    site.begin(updates.completeBuildRequests([1], 0))

    assert {(table, None, event) for table, _, event in reporter.got} == set(EVENTS)
    assert len({(table, event) for table, _, event in scheduled}) == 3
    for key, message in [*reporter.got.items(), *scheduled.items()]:
        assert types_of({name: message[name] for name in stock[key]}) == types_of(stock[key]), key
