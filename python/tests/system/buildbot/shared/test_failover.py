"""A master fails over completely, and its later writes are refused."""

# guarantee: silent-masters-are-replaced, fenced-database-writes

from __future__ import annotations

import contextlib
import itertools
import json
import signal
import threading
import time

import pytest

from tests.support.buildbot.masters import now
from tests.support.scale import HANG, bound, report, scale, summary

from .farm import GRACE, LEASE, RETRY, SUCCESS

EXIT_TAKEN_OVER = 75
_numbers = itertools.count()


@pytest.fixture(scope="module")
def _farm(new_farm, repository):
    options = {"repository": str(repository.path), "poll_interval": scale(1, 2)}
    options["has_lock"] = True
    with new_farm(a=options, b=options, c=options) as farm:
        farm.repeats = 0
        yield farm


@pytest.fixture
def farm(_farm):
    """Two masters run, and one of them owns everything. The third one is stopped."""
    first, second, third = _farm.hosts
    third.stop()
    if not first.is_running and not second.is_running:
        _farm.start(first)
    _farm.start(first, second)
    _farm.wait(lambda: first.stamps("end") or second.stamps("end"), "the first poll")
    assert len(set(_farm.owners())) == 1
    yield _farm
    _farm.check(_farm.repeats)


def roles(farm):
    """The master that owns everything, and the other one."""
    owner = farm.owner()
    return owner, next(host for host in farm.hosts[:2] if host is not owner)


def wait_moved(farm, heir, count, since, seconds):
    """Waits until the heir has all claims, and has begun to poll; returns how long that took."""
    heir_id = heir.id
    farm.wait(
        lambda: farm.owners() == [heir_id] * count and heir.polls_since(since),
        "the claims move",
        bound(seconds),
    )
    return now() - since


def running_on(farm, host, hooked):
    """Starts a held build on each master; returns the revision and id of this master's build."""
    revisions = [f"held-{next(_numbers)}" for _ in range(2)]
    for revision in revisions:
        hooked.hook(revision)
    found = {farm.running(one)[1]: (one, farm.running(one)[0]) for one in revisions}
    return found[host]


@contextlib.contextmanager
def traffic(farm, repository, hooked):
    """A commit and a hook every 2 s at full scale. Yields the revisions that were accepted."""
    accepted, is_over = [], threading.Event()

    def send():
        while True:
            accepted.extend(repository.commit())
            accepted.append(f"hook-{next(_numbers)}")
            hooked.hook(accepted[-1])
            if is_over.wait(scale(2, 5)):
                return

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield accepted
    finally:
        is_over.set()
        thread.join()
    farm.wait(lambda: set(accepted) <= set(farm.scheduled("all")), "all changes are scheduled")


def assert_scheduled_once(farm):
    changes = farm.column("SELECT revision FROM changes")
    assert len(set(changes)) == len(changes)
    assert sorted(farm.scheduled("all")) == sorted(changes)


@pytest.mark.timeout(30 * HANG)
def test_owner_is_killed_under_load(farm, repository):
    count, times = len(farm.owners()), []
    for _ in range(scale(10, 1)):
        owner, heir = roles(farm)
        with farm.holding("main"):
            revision, _ = running_on(farm, owner, heir)
            with traffic(farm, repository, heir):
                killed = owner.kill()
                farm.repeats += 1
                times.append(wait_moved(farm, heir, count, killed, LEASE + 1.5))
                farm.wait(lambda one=revision: farm.results(one) == [RETRY], "it is given up")
                assert now() - killed >= GRACE
        farm.wait(lambda one=revision: farm.results(one) == [RETRY, SUCCESS], "it is built again")
        assert owner.id not in farm.column("SELECT masterid FROM connected_workers")
        farm.settle()
        farm.start(owner)
    assert_scheduled_once(farm)
    report("shared database: from a kill until all claims have moved", summary(times))

    listing = ("master", "list", "--namespace", farm.namespace, "--output", "json")
    shown = json.loads(farm.cluster.run(*listing))["masters"]
    [shown] = [one for one in shown if one["master"].endswith(str(heir.path))]
    assert shown["layout"] == "shared"
    assert "all" in shown["schedulers"]
    assert shown["last_takeover"]["from"].endswith(str(owner.path))


def test_owner_stops_and_hands_over_at_once(farm, repository):
    owner, heir = roles(farm)
    count = len(farm.owners())
    with farm.holding("main"):
        revision, _ = running_on(farm, owner, heir)
        with traffic(farm, repository, heir):
            asked = owner.signal(signal.SIGTERM)
            wait_moved(farm, heir, count, asked, HANG)
            took = now() - max(asked, owner.stamps("end")[-1])
            owner.wait_stopped()
    assert took <= bound(1)
    report("shared database: from SIGTERM or the end of the poll", summary([took]))
    assert owner.process.returncode == 0
    assert "is silent" not in heir.log()[heir._log_from :].rpartition("BuildMaster is running")[2]
    farm.wait(lambda: farm.results(revision) == [RETRY, SUCCESS], "it is built again")
    assert_scheduled_once(farm)
    bot = [line for line in farm.lines("bot") if line[0] in (owner.name, heir.name)]
    assert bot[-2:] == [[owner.name, "stop"], [heir.name, "start"]]


# The master stops itself in a transaction that holds its claim's row and has written state.
def test_frozen_in_a_transaction_it_blocks_no_heir_and_keeps_its_builds(farm, repository):
    owner, heir = roles(farm)
    count = len(farm.owners())
    owner.reconfigure(plugin={**farm.plugin, "build_grace": scale(GRACE, 10 * HANG)})
    with farm.holding("main"):
        revision, _ = running_on(farm, owner, heir)
        owner.ask("""
        import os, signal, sqlalchemy as sa
        from holdfast.buildbot.shared.services.scheduling import Scheduling
        record = Scheduling.record

        def freeze(*args):
            Scheduling.record = record
            record(*args)
            os.kill(os.getpid(), signal.SIGSTOP)

        Scheduling.record = freeze
        """)
        heir.hook("frozen")
        farm.wait(owner.is_halted, "it freezes")
        took = wait_moved(farm, heir, count, now(), LEASE + 1.5)
        with traffic(farm, repository, heir):
            farm.wait(lambda: "frozen" in farm.scheduled("all"), "the heir schedules it")
            owner.signal(signal.SIGCONT)
            owner.wait_log("'all' steps down")
            owner.wait_log("'git' steps down")
    report("shared database: from a freeze in a transaction", summary([took]))
    farm.wait(lambda: farm.results(revision) == [SUCCESS], "its build goes on")
    assert_scheduled_once(farm)
    assert set(farm.owners()) == {heir.id}
    owner.reconfigure(plugin=farm.plugin)


def test_frozen_beyond_the_grace_it_exits_and_its_result_replaces_nothing(farm):
    owner, heir = roles(farm)
    with farm.holding("main"):
        revision, buildid = running_on(farm, owner, heir)
        # When it wakes up, it first finishes the build.
        owner.ask(f"""
        import os, signal
        from holdfast.buildbot.shared.database.members import Membership
        Membership.beat = lambda *_: []
        master.mq.impl.bus._deliver = lambda *_: None

        def freeze():
            os.kill(os.getpid(), signal.SIGSTOP)
            master.data.updates.finishBuild({buildid}, 2)

        master.reactor.callLater(0.1, freeze)
        """)
        farm.repeats += 1
        farm.wait(lambda: farm.results(revision)[0] == RETRY, "it is given up")
    farm.wait(lambda: farm.results(revision) == [RETRY, SUCCESS], "it is built again")
    owner.signal(signal.SIGCONT)
    assert owner.process.wait(HANG) == EXIT_TAKEN_OVER
    assert farm.results(revision) == [RETRY, SUCCESS]
    assert set(farm.owners()) == {heir.id}


# test_lock_faults.py has the same with three masters, at full scale and under faults.
# guarantee: lock-capacity
def test_lock_counts_across_masters_and_outlives_a_reconfiguration(farm):
    (farm.path / "seconds").write_text("0")
    first, second = farm.hosts[:2]
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(farm.cluster.client(namespace=farm.namespace))
        for host in (first, second):
            stack.enter_context(farm.holding(f"worker-{host.name}"))
        for nth in range(3):
            first.hook(f"locked-{nth}", project=f"locked-{nth}")
        farm.wait(lambda: len(farm.lines("entered")) == 2, "two builds are inside")
        farm.wait(lambda: len(client.locks.get("two").waiters) == 2, "both masters queue")
        holders = client.locks.get("two").holders
        [holder] = [one for one in (first, second) if one.process.pid == holders[0].requester.pid]
        holder.reconfigure(plugin={**farm.plugin, "watchdog": 2 * HANG})
        assert [one.token for one in client.locks.get("two").holders] == [h.token for h in holders]
        assert sum(len(farm.builds(f"locked-{nth}")) for nth in range(3)) == 2
    for nth in range(3):
        farm.wait(lambda one=f"locked-{nth}": farm.results(one) == [SUCCESS], "all are built")
    assert [place for _, place in farm.lines("entered") if place is None] == []


@pytest.mark.full
def test_third_master_finishes_the_work_of_a_killed_heir(farm):
    owner, heir = roles(farm)
    third = farm.hosts[2]
    with farm.holding("main"):
        revision, _ = running_on(farm, owner, heir)
        heir.ask("""
        import os, signal
        kill = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
        master.db.buildrequests._unclaim_buildrequests_for_master = kill
        """)
        owner.kill()
        heir.process.wait(HANG)
        farm.repeats += 2
    assert "taking over the builds" in heir.log().rpartition("BuildMaster is running")[2]
    assert farm.results(revision) == [RETRY]
    began = time.monotonic()
    farm.start(third)
    farm.wait(lambda: farm.results(revision) == [RETRY, SUCCESS], "it is built again")
    farm.settle()
    farm.wait(lambda: farm.column("SELECT id FROM masters WHERE active = 1") == [third.id], "one")
    assert time.monotonic() - began >= GRACE
    assert farm.column("SELECT DISTINCT masterid FROM builder_masters") == [third.id]
