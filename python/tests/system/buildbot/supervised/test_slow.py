"""Real masters that are slow, that hang, or whose clock is set. Each case takes its time."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import os
import signal
import time

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import HANG, bound, report

from .rig import SUCCESS

pytestmark = pytest.mark.full

BUSY = """
import ctypes
from buildbot.process.buildstep import BuildStep

class Busy(BuildStep):
    def run(self):
        def unpack():
            left = 72
            while left:
                left = ctypes.{}(None).sleep(left)

        unpack()
        return 0

builder('busy', 'w', Busy())
"""
"""``PyDLL`` keeps Python's lock, as a regular expression does."""
HANGING = """
import sys, time
from buildbot.util.service import BuildbotService
from twisted.internet import defer

def is_asked(name):
    try:
        return os.unlink(name) or True
    except FileNotFoundError:
        return False

class Bot(BuildbotService):
    def reconfigService(self, _):
        if is_asked('service'):
            sys.kept = defer.Deferred()
            return sys.kept

class Timer(schedulers.Periodic):
    def reconfigServiceWithSibling(self, sibling):
        if is_asked('scheduler'):
            sys.kept = defer.Deferred()
            return sys.kept
        return super().reconfigServiceWithSibling(sibling)

site['services'] = [Bot(os.urandom(8), name='bot')]
site['schedulers'].append(Timer(name='timer', builderNames=['quick'], periodicBuildTimer=9999))
if is_asked('load'):
    time.sleep(9999)
"""
CLOCK = """
import os, time
real = time.time
time.time = lambda: real() - 300 * os.path.exists('set-back')
"""


def ask_to_hang(rig, place, act):
    (rig.directory / place).touch()
    act()
    wait_until(lambda: not (rig.directory / place).exists(), "it hangs")


@pytest.mark.parametrize("library", ["CDLL", "PyDLL"])
def test_step_that_works_in_the_master_finishes_and_is_shown(new_rig, library):
    with new_rig(config=BUSY.format(library)) as rig:
        rig.run("start")
        rig.start_workers("w")
        active = rig.active()
        rig.hook("busy")
        wait_until(lambda: "busy or blocked" in str(rig.status()), rig.status, 2 * HANG)
        rig.wait_results("busy", [SUCCESS])
        assert " in unpack\n" in rig.log()
        assert rig.active() == active


@pytest.mark.parametrize("place", ["load", "service", "scheduler"])
def test_hung_reconfiguration_holds_up_neither_restart_nor_stop(new_rig, place):
    with new_rig(config=HANGING) as rig:
        rig.run("start")
        rig.start_workers("w", "w2")
        rig.begin_long_build()
        ask_to_hang(rig, place, lambda: rig.run("sighup", "--quiet"))
        began = time.monotonic()
        assert "Restarted" in rig.run("restart")
        seconds = time.monotonic() - began
        report(f"restart in a reconfiguration that hangs in a {place}", f"{seconds:.1f} s")
        owners = "SELECT count(*) FROM scheduler_masters WHERE masterid > 1"
        wait_until(lambda: rig.query(owners) == [(3,)], "the heir has all schedulers")
        (rig.path / "go").touch()
        rig.wait_healthy()
        assert rig.results("long") == [SUCCESS]
        ask_to_hang(rig, place, lambda: rig.run("sighup", "--quiet"))
        rig.run("stop")
        assert seconds < bound(30)


def test_replacement_that_hangs_once_is_replaced(new_rig):
    with new_rig(config=HANGING) as rig:
        rig.run("start")
        ask_to_hang(rig, "load", lambda: os.kill(*rig.pids("standby"), signal.SIGKILL))
        os.kill(killed := rig.active(), signal.SIGKILL)
        wait_until(lambda: set(rig.pids("active")) - {killed}, rig.status, 3 * HANG)
        assert "has not started within" in rig.log()


def test_clock_that_is_set_back_kills_nobody_and_delays_no_take_over(new_rig):
    with new_rig() as rig:
        (rig.path / "sitecustomize.py").write_text(CLOCK)
        rig.env["PYTHONPATH"] += f":{rig.path}"
        (rig.directory / "holdfast.cfg").write_text("watchdog = 10")
        rig.run("start")
        rig.start_workers("w")
        masters = rig.status()["masters"]
        (rig.directory / "set-back").touch()
        time.sleep(15)
        assert rig.status()["masters"] == masters
        os.kill(killed := rig.active(), signal.SIGKILL)
        rig.active(but=killed)
        rig.hook(revision="afterwards")
        rig.assert_scheduled_once(["afterwards"])
