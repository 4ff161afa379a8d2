"""The cost of an idle site on SQLite, beside stock Buildbot and release 0.5.0 in one run."""

from __future__ import annotations

import collections
import contextlib
import os
import shutil
import signal
import sqlite3
import time
from pathlib import Path

import pytest

from tests.support.scale import bound, report

from .supervised.rig import Rig

SECONDS = 120
"""Two of Buildbot's heartbeats."""


def processor_s(rig):
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2] for pid in rig.processes())
    return sum(int(n) for one in stats for n in one.split()[11:13]) / os.sysconf("SC_CLK_TCK")


def seconds_with_a_write(rigs):
    seen = collections.defaultdict(set)
    for _ in range(SECONDS):
        for name, rig in rigs.items():
            seen[name].add((rig.directory / "state.sqlite").stat().st_mtime_ns)
        time.sleep(1)
    return {name: len(times) - 1 for name, times in seen.items()}


@pytest.mark.full
def test_idle_site_writes_as_stock_does_and_takes_half_the_time_of_0_5(site, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        rigs = {
            name: stack.enter_context(Rig(site, tmp_path_factory.mktemp("rest")))
            for name in ("Holdfast", "0.5.0", "stock")
        }
        rigs["0.5.0"].use_release("0.5.0")
        for name, rig in rigs.items():
            rig.start_stock() if name == "stock" else rig.run("start")
            rig.start_workers("w")
            rig.hook(revision="last")
            rig.assert_scheduled_once(["last"])
        time.sleep(15)
        before = {name: processor_s(rig) for name, rig in rigs.items()}
        writes = seconds_with_a_write(rigs)
        used = {name: processor_s(rig) - before[name] for name, rig in rigs.items()}
        for name in rigs:
            share = f"{100 * used[name] / SECONDS:.1f} % of a core"
            report(f"idle site, {name}", f"{share}, writes in {writes[name]} of {SECONDS} seconds")
        report("idle site, beside 0.5.0", f"ratio {used['Holdfast'] / used['0.5.0']:.2f}")
        # A heartbeat may straddle two looks.
        assert writes["Holdfast"] <= writes["stock"] + 1
        assert used["Holdfast"] <= used["0.5.0"] / 2

        rig = rigs["Holdfast"]
        copy = shutil.copy(rig.directory / "state.sqlite", rig.path / "copy")
        with contextlib.closing(sqlite3.connect(copy)) as db:
            assert db.execute("SELECT results FROM builds").fetchall() == [(0,)]
        for name in ("0.5.0", "Holdfast"):
            killed, began = rigs[name].active(), time.monotonic()
            os.kill(killed, signal.SIGKILL)
            rigs[name].active(but=killed)
            seconds = time.monotonic() - began
            report(f"take-over at an idle site, {name}", f"{seconds:.2f} s")
        assert seconds < bound(3)
