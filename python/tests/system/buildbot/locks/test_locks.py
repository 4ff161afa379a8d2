"""``util.HoldfastLock`` with a database for each master; see also test_lock_cases.py."""

# guarantee: lost-locks-are-reported, lock-capacity

from __future__ import annotations

import re
from pathlib import Path

import pytest
from buildbot.config.builder import BuilderConfig
from buildbot.config.errors import ConfigErrors
from buildbot.config.master import MasterConfig
from buildbot.plugins import steps, util
from buildbot.process.build import Build
from buildbot.process.buildstep import BuildStep
from buildbot.process.factory import BuildFactory
from buildbot.process.results import RETRY, SUCCESS
from buildbot.worker import Worker

from holdfast.buildbot import Holdfast, HoldfastLock
from holdfast.buildbot.locks import calls, hooks
from tests.support.checkout import ROOT
from tests.support.scale import bound

from .lock_bench import counting, exclusive

SITE = {"protocols": {"null": {}}, "multiMaster": True, "buildbotNetUsageData": None}


def load(services, *, builder=(), step=(), worker=()):
    factory = BuildFactory([BuildStep(locks=list(step))])
    site = {
        "builders": [BuilderConfig("b", workernames=["w"], factory=factory, locks=list(builder))],
        "workers": [Worker("w", "secret", locks=list(worker))],
    }
    return MasterConfig.loadFromDict({**SITE, **site, "services": services}, "master.cfg")


@pytest.mark.parametrize("place", ["builder", "step", "worker"])
def test_lock_without_the_plugin_is_a_configuration_error(place):
    locks = {place: [HoldfastLock("n" * 1024, maxCount=2**63).access("counting")]}
    load([Holdfast("127.0.0.1:1", share=[], build_grace=5)], **locks)
    with pytest.raises(ConfigErrors, match=r"HoldfastLock\('n+'\) needs util.Holdfast"):
        load([], **locks)


@pytest.mark.parametrize(
    ("name", "count_max", "told"),
    [
        ("", 1, "1 to 1,024 bytes"),
        ("é" * 513, 1, "1 to 1,024 bytes"),
        (b"a", 1, "must be a text"),
        ("a", -1, "from 0 to 2**63, is -1"),
        ("a", 2**63 + 1, "from 0 to 2**63"),
        ("a", "2", "whole number"),
    ],
)
def test_bad_argument_is_a_configuration_error(name, count_max, told):
    with pytest.raises(ConfigErrors) as raised:
        HoldfastLock(name, count_max)
    assert told in str(raised.value)


def test_lines_of_the_guide_load():
    guide = (ROOT / "docs/buildbot/reference.md").read_text()
    [block] = re.findall(r"```python\n([^`]*HoldfastLock[^`]*)```", guide)
    names = {"c": {"builders": []}, "util": util, "steps": steps}
    exec(block, names)
    workers = [Worker("w", "secret")]
    site = {
        "workers": workers,
        "services": [Holdfast("127.0.0.1:1", share=[])],
        **SITE,
        **names["c"],
    }
    assert len(MasterConfig.loadFromDict(site, "master.cfg").builders) == 2


def test_later_buildbot_without_a_needed_part_is_refused(monkeypatch):
    monkeypatch.delattr(Build, "_setup_locks")
    monkeypatch.setattr(hooks, "_wrap", hooks._wrap.__wrapped__)
    with pytest.raises(ConfigErrors, match=r"Build\._setup_locks\. Use Buildbot"):
        HoldfastLock("a")


# guarantee: lock-capacity, visible-lock-holders
def test_builds_count_with_others_and_take_turns_with_them(bench):
    other = bench.hold("count", capacity=3)
    first = bench.request("first", locks=[counting("count", 3, 2)])
    bench.enters("first")
    [(number, id_)] = bench.builds(first, "number, id")
    held = bench.locks.get("count").holders[1]
    master = bench.master.ask("return master.name")
    assert held.requester.label == f"build {number} (id {id_}) of b, master {master}"
    assert held.weight == 2

    before = bench.queue_up("count", capacity=3, weight=2)
    second = bench.request("second", locks=[counting("count", 3, 2)])
    assert bench.queues("count", 2) == ["other", "next build of b"]
    free = bench.request("free", locks=[counting("count", 3, 0)], step_locks=[counting("z", 0, 0)])
    bench.finish("free", "first")
    assert bench.ended(free)[0] == SUCCESS
    with other, before.result():
        assert bench.builds(second) == []
    bench.finish("second")


@pytest.fixture
def _no_grace(bench):
    """A cut stops a build after one lease. ``STOP_S`` then bounds the time to end its command."""
    setting = f"import {calls.__name__} as calls; calls.STOP_S = "
    assert bench.master.ask(f"{setting}{bound(calls.STOP_S)}") is None
    bench.reconfigure(build_grace=0)
    yield
    assert bench.master.ask(f"{setting}{calls.STOP_S}") is None
    bench.reconfigure()


# guarantee: lost-locks-are-reported
@pytest.mark.usefixtures("_no_grace")
def test_master_that_is_cut_off_ends_the_command_while_it_still_has_the_lock(bench):
    request = bench.request("shell", "shell", locks=[exclusive("cut")])
    bench.enters("shell")
    command = Path("/proc", (bench.master.path / "inside/shell").read_text().strip())
    after = bench.queue_up("cut")
    with bench.cut_off():
        bench.wait(lambda: after.done() or not command.exists(), "the command ends")
        assert not command.exists()
        results, state = bench.ended(request)
        assert results == RETRY
        assert "lost the lock 'cut': this master was cut off" in state
        assert bench.master.sql("SELECT id FROM steps WHERE name = 'clean'") == []
    with after.result():
        assert bench.queues("cut") == ["next build of shell"]
        bench.control("cancel", "buildrequests", request)
        bench.queues("cut", 0)


def test_request_that_waits_for_a_grant_passes_no_worker_on(bench):
    """Buildbot hands a refused worker to the next request, without asking ``nextWorker``."""
    # guarantee: site-policy-is-kept
    with bench.hold("wished"):
        bench.request("waiting", "picky", wish="w1", locks=[exclusive("wished")])
        bench.queues("wished")
        passing = bench.request("passing", "picky", wish="w2")
        bench.finish("passing")
    bench.finish("waiting")
    name = "(SELECT name FROM workers WHERE id = workerid)"
    assert bench.builds(passing, name) == [("w2",)]
