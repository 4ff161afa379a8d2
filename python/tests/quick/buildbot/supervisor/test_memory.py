"""A restart under a memory limit spares the active master. The kernel's files are copies."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import math
from signal import SIGTERM, SIGUSR1

import pytest

from holdfast.buildbot.supervisor import memory
from holdfast.buildbot.supervisor.wire import STANDBY

from .machine import MIB, put

V2 = {"memory.max": 256 * MIB, "memory.current": 200 * MIB, "memory.swap.max": 0}
V1 = {"memory.limit_in_bytes": 256 * MIB, "memory.usage_in_bytes": 200 * MIB}
MEMSW = {"memory.memsw.limit_in_bytes": 300 * MIB, "memory.memsw.usage_in_bytes": 210 * MIB}
CACHE_2 = f"active_file {10 * MIB}\ninactive_file {30 * MIB}\nfile_mapped {15 * MIB}\n"
CACHE_1 = f"total_inactive_file {40 * MIB}\ntotal_mapped_file {15 * MIB}\n"


@pytest.mark.parametrize(
    ("version", "parent", "own", "free_mib"),
    [
        (2, {}, {"memory.max": "max"}, math.inf),
        (2, {}, V2, 56),
        (2, V2, {"memory.max": 900 * MIB}, 56),
        (2, {}, {**V2, "memory.high": 210 * MIB}, 10),
        (2, {}, {**V2, "memory.stat": CACHE_2}, 81),
        (2, {}, {**V2, "memory.swap.max": "max"}, 1056),
        (2, {"memory.swap.max": 9 * MIB}, {**V2, "memory.swap.max": "max"}, 65),
        (1, {}, V1, 1056),
        (1, {}, {**V1, "memory.swappiness": 0}, 56),
        (1, {**V1, **MEMSW}, {}, 90),
        (1, {}, {**V1, **MEMSW, "memory.stat": CACHE_1}, 115),
        (1, {}, {**MEMSW, "memory.stat": f"hierarchical_memsw_limit {220 * MIB}"}, 10),
    ],
)
def test_tightest_limit_counts(tmp_path, monkeypatch, version, parent, own, free_mib):
    monkeypatch.setattr(memory, "PROC", tmp_path)
    kind = "cgroup2 cgroup2 rw" if version == 2 else "cgroup cgroup rw,memory"
    files = {
        "self/mountinfo": f"9 1 0:9 /pod {tmp_path}/c\\040group rw shared:4 - {kind}\n",
        "self/cgroup": f"3:cpu:/other\n{'0:' if version == 2 else '4:memory'}:/pod/site\n",
        "meminfo": f"SwapFree:  {1000 * 1024} kB\n",
    }
    put(tmp_path, files), put(tmp_path / "c group", parent), put(tmp_path / "c group/site", own)
    assert memory.free_bytes() / MIB == free_mib


@pytest.mark.parametrize(("limit_mib", "signals"), [(315, []), (314, [SIGUSR1])])
def test_standby_ends_first_only_if_a_third_master_does_not_fit(machine, limit_mib, signals):
    machine.limit_mib = limit_mib
    _, standby = machine.pair()
    machine.ask("restart")
    machine.wait()
    assert (standby.signals, len(machine.living)) == (signals, 3 - len(signals))


def drain_without_room(machine, limit_mib=250):
    machine.limit_mib = limit_mib
    old, standby = machine.pair()
    restart = machine.ask("restart")
    machine.wait()
    standby.exits()
    heir = machine.started()
    machine.wait(20)
    heir.stands_by()
    machine.wait()
    old.drains(), heir.leads()
    machine.wait(20)
    assert (restart.outcome, machine.living) == ("done", [old, heir])
    return restart, old, heir


@pytest.mark.parametrize(("limit_mib", "is_at_risk"), [(250, False), (150, True)])
def test_restart_gets_by_with_two_masters_and_says_so(machine, limit_mib, is_at_risk):
    restart, old, _ = drain_without_room(machine, limit_mib)
    assert "warning: the standby ends before the new master starts" in restart.said
    assert ("may kill the new master" in restart.said) == is_at_risk
    assert "a standby starts when the old master has ended" in machine.warnings()
    old.exits()
    machine.started().stands_by()
    machine.wait()
    assert machine.warnings() == ""


def test_second_restart_is_queued_without_a_master_unless_it_is_urgent(machine):
    _, old, active = drain_without_room(machine)
    restart = machine.ask("restart")
    machine.pass_trial()
    assert ("queued" in restart.said, machine.living) == (True, [old, active])
    machine.ask("restart", is_urgent=True)
    machine.pass_trial()
    machine.all[-1].stands_by()
    machine.wait()
    assert active.signals == [SIGTERM]


def test_standby_returns_after_the_kernel_has_killed_the_candidate(machine):
    machine.limit_mib = 150
    active, standby = machine.pair()
    restart = machine.ask("restart")
    machine.wait()
    standby.exits()
    machine.started().exits(-9)
    machine.started()
    assert (restart.outcome, active.signals) == ("failed", [])
    assert "the memory limit leaves 50 MiB" in restart.said


def test_standby_that_does_not_exit_delays_the_candidate_only_briefly(machine):
    machine.limit_mib = 250
    machine.pair()
    machine.ask("restart")
    machine.wait(25)
    assert len(machine.living) == 3


def test_kernel_takes_idle_masters_first(machine):
    masters = machine.trio()
    machine.ask("restart")
    files = [machine.proc / f"{one.pid}/oom_score_adj" for one in (*masters, machine.started())]
    assert [one.read_text() for one in files] == ["-5", "-5", "1000", "1000"]


def test_rank_is_written_only_when_a_living_master_changes_its_role(machine):
    """An operator may have chosen another rank, and the pid of a reaped master may be reused."""
    active, standby = machine.pair()
    files = [machine.proc / f"{one.pid}/oom_score_adj" for one in (active, standby)]
    for file in files:
        file.write_text("7")
    standby.leads().exits(1)
    machine.site.step(1)
    machine.wait()
    assert [one.read_text() for one in files] == ["7", "7"]


@pytest.mark.parametrize(
    "report", [{"role": STANDBY}, {"is_stopping": True}, {"role": STANDBY, "is_stopping": True}]
)
def test_standby_that_is_about_to_get_the_role_keeps_its_memory(machine, report):
    machine.limit_mib = 250
    active, standby = machine.pair()
    assert machine.warnings() == ""
    active.says(**report)
    machine.ask("restart")
    machine.started()
    assert standby.signals == []


def test_restart_says_that_it_waits_for_the_memory_of_the_standby(machine):
    machine.limit_mib = 250
    machine.pair()
    restart = machine.ask("restart")
    machine.wait()
    assert restart.said.startswith("the standby ends before the new master starts")


@pytest.mark.parametrize(
    ("root", "kind"),
    [("/", "cgroup cgroup rw,cpu"), ("/pod", "cgroup cgroup rw,memory"), ("/", "cgroup2 none rw")],
)
def test_limits_of_other_cgroups_do_not_count(tmp_path, monkeypatch, root, kind):
    monkeypatch.setattr(memory, "PROC", tmp_path)
    mount = f"9 1 0:9 {root} {tmp_path} rw - {kind}\n"
    put(tmp_path, {"self/mountinfo": mount, "self/cgroup": "4:memory:/site\n", **V1, **V2})
    assert memory.free_bytes() == math.inf
