"""The memory of a small site under ``holdfast-buildbot``, beside stock Buildbot in one run."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest

from tests.support.scale import report

from .supervised.rig import SUCCESS, Rig

BUILDERS, HOOKS = 10, 100
CONFIG = f"""
    names = [f'b{{nth}}' for nth in range({BUILDERS})]
    for name in names:
        builder(name, 'w', steps.ShellCommand(command=['seq', '100']))
    site['schedulers'].append(
        schedulers.SingleBranchScheduler(name='all', branch='all', builderNames=names))
"""
MASTER_RATIO_MAX, HELPERS_MIB_MAX = 1.25, 150


def resident_mib(pid):
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


@pytest.mark.full
def test_after_a_thousand_builds_a_master_is_little_larger_than_stock(site, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        rigs = ours, stock = [
            stack.enter_context(Rig(site, tmp_path_factory.mktemp("memory"), config=CONFIG))
            for _ in range(2)
        ]
        ours.run("start")
        stock.start_stock()
        for rig in rigs:
            rig.start_workers("w")
        for nth in range(HOOKS):
            for rig in rigs:
                rig.hook("all", str(nth))
            for rig in rigs:
                rig.assert_scheduled_once([str(nth)])
        for rig in rigs:
            assert rig.query("SELECT results FROM builds") == [(SUCCESS,)] * BUILDERS * HOOKS

        ours.wait_healthy()
        status = ours.status()
        pids = {one["role"]: one["pid"] for one in status["masters"]}
        pids |= {name: status[name]["pid"] for name in ("supervisor", "node")}
        pids["stock"] = int((stock.directory / "twistd.pid").read_text())
        mib = {name: resident_mib(pid) for name, pid in pids.items()}
    for name, size in mib.items():
        report(f"memory after {BUILDERS * HOOKS} builds, {name}", f"{size:.0f} MiB")
    assert max(mib["active"], mib["standby"]) <= MASTER_RATIO_MAX * mib["stock"]
    assert mib["supervisor"] + mib["node"] <= HELPERS_MIB_MAX
