"""Transactions under faults: nothing is lost, and nothing is applied twice."""

# guarantee: atomic-commits, isolated-transactions

from __future__ import annotations

import contextlib
import functools
import os
import pickle
import random
import signal
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, wait
from typing import Callable

import pytest

from holdfast import Client, OutcomeUnknown, Unavailable
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import CloseSessionRequest
from holdfast.stm import BusyRetry, CommitUncertain, Store, Transaction, Writes
from holdfast.stm.store import BUDGET
from tests.quick.stm import workers
from tests.quick.stm.conftest import Stores
from tests.quick.stm.workers import ACCOUNTS, commit_certainly, increment, is_applied, settle, spawn
from tests.support.cluster import LATE_ELECTIONS, Cluster, freeze, run_cluster, wait_until
from tests.support.fork import in_child
from tests.support.hidden import HiddenCluster
from tests.support.patience import hurried
from tests.support.proxy import Flow, Proxy
from tests.support.scale import HANG, NEVER, bound, expiring, report, scale
from tests.support.threads import begin

PROCESSES = 8
AT_FIRST = 1_000
LOSSES = scale(200, 10)
PHILOSOPHERS = 5
KILLS = scale(20, 1)
PROGRESS = scale(40, 10)
"""The progress required between two kills."""


def kill_leaders(cluster: Cluster, progress: Callable[[], int]) -> None:
    """Kills successive leaders, waiting each time until work has resumed."""

    def has_come_to(enough: int) -> bool:
        return progress() >= enough

    for _ in range(KILLS):
        leader = cluster.leader()
        cluster.kill(leader)
        enough = progress() + PROGRESS
        wait_until(functools.partial(has_come_to, enough), "work goes on without it")
        cluster.up()


@pytest.fixture
def faulty_stores(faulty_cluster: Cluster, namespace: str) -> Iterator[Stores]:
    made: list[Store] = []

    def make(**options: float) -> Store:
        made.append(Store(faulty_cluster.client(namespace=namespace, **options)))
        return made[-1]

    yield make
    for store in made:
        with contextlib.suppress(Unavailable):  # from nodes that the test has stopped
            store.client.close()


# guarantee: atomic-commits, isolated-transactions
def test_no_update_of_eight_processes_is_lost(
    faulty_cluster: Cluster, faulty_stores: Stores, namespace: str
) -> None:
    store = faulty_stores()
    accounts = store.using(*[("account", number) for number in range(ACCOUNTS)])
    for account in accounts.values():
        account.set(AT_FIRST)
    accounts.commit()

    def transfers() -> int:
        return sum(store.snapshot(("transfers",)).values().values())

    def have_all_begun() -> bool:
        return len(store.snapshot(("transfers",)).variables) == PROCESSES

    with spawn.Manager() as manager, ProcessPoolExecutor(PROCESSES, spawn) as processes:
        over = manager.Event()
        move = functools.partial(workers.move_money, faulty_cluster.endpoints, namespace, over=over)
        moving = [processes.submit(move, number) for number in range(PROCESSES)]
        try:
            wait_until(have_all_begun, "all have begun")
            kill_leaders(faulty_cluster, transfers)
        finally:
            over.set()
        made = [each.result(HANG) for each in moving]
    counted = store.snapshot(("transfers",))
    assert [found.version for found in counted.variables] == made
    assert list(counted.values().values()) == made
    assert sum(store.snapshot(("account",)).values().values()) == AT_FIRST * ACCOUNTS
    report(
        "stm in Python: 8 processes under leader kills",
        f"{sum(made)} transfers, {KILLS} kills; the sum is kept, each transfer counted once",
    )


# No philosopher starves or waits forever, and no fork has two holders.
# guarantee: isolated-transactions
def test_philosophers_all_eat(faulty_cluster: Cluster, faulty_stores: Stores) -> None:
    over = threading.Event()
    eaten = [0] * PHILOSOPHERS

    def forks(number: int) -> list[tuple[str, int]]:
        return [("fork", number), ("fork", (number + 1) % PHILOSOPHERS)]

    def take(number: int, transaction: Transaction) -> None:
        for fork in forks(number):
            if transaction.get(fork) is not None:
                transaction.retry()  # until a neighbour has put one back
            transaction.put(fork, number)

    def put_back(number: int, transaction: Transaction) -> None:
        for fork in forks(number):
            assert transaction.get(fork) == number, "a fork is in two hands"
            transaction.delete(fork)
        transaction.put(("meals", number), transaction.get(("meals", number), 0) + 1)

    def dine(number: int) -> None:
        store = faulty_stores()
        rng = random.Random(number)
        transact = functools.partial(store.transact, writes=Writes.CHANGED)
        taking = functools.partial(transact, functools.partial(take, number))
        putting_back = functools.partial(transact, functools.partial(put_back, number))
        while not over.is_set():
            if is_applied(taking):
                over.wait(rng.uniform(0, workers.PACE))
                while not is_applied(putting_back):
                    pass
                eaten[number] += 1

    dining = [begin(dine, number) for number in range(PHILOSOPHERS)]
    try:
        kill_leaders(faulty_cluster, lambda: sum(eaten))
        wait_until(lambda: min(eaten) > 0, "nobody starves")
    finally:
        over.set()
    for each in dining:
        each.result(HANG)
    left = faulty_stores().snapshot()
    assert left.values() == {("meals", number): count for number, count in enumerate(eaten)}
    report("stm in Python: philosophers under leader kills", f"meals {eaten}, {KILLS} kills")


# The child shares no connections or sessions, and inherits no held locks.
# guarantee: fork-and-signal-safety, exactly-once
def test_store_that_is_open_goes_on_after_a_fork(
    cluster: Cluster, store: Store, namespace: str
) -> None:
    # Few rounds: all processes compete for one variable, and a child has only HANG seconds.
    children, rounds = scale(16, 4), 10
    with ProcessPoolExecutor(1, spawn) as processes:
        counting = processes.submit(
            workers.count_in_children, cluster.endpoints, namespace, children, rounds
        )
        expected = counting.result(scale(2 * HANG, HANG))
    count = store.usevar("count")
    assert (count.version, count.value) == (expected, expected)


class Losses:
    """Makes proxies repeatedly drop requests and responses, and break their connections."""

    def __init__(self, proxies: list[Proxy], seed: int) -> None:
        self.times = 0
        """How often it has broken the connections."""
        self._proxies = proxies
        self._rng = random.Random(seed)
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._lose, daemon=True)

    def __enter__(self) -> Losses:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _lose(self) -> None:
        while not self._over.wait(self._rng.uniform(0, 0.02)):
            # Pick all proxies half of the time, since otherwise the client can use another one.
            for proxy in self._rng.choice([self._proxies, self._rng.choices(self._proxies)]):
                proxy.up = self._rng.choice([Flow.PASS, Flow.DROP])
                proxy.down = Flow.DROP
            self._over.wait(self._rng.uniform(0.1, 0.4))
            for proxy in self._proxies:
                proxy.cut()
                proxy.up = proxy.down = Flow.PASS
            self.times += 1


# guarantee: commit-outcomes, three-outcomes
def test_commits_through_a_lossy_network_settle_exactly_once(
    hidden_cluster: HiddenCluster, namespace: str
) -> None:
    with contextlib.ExitStack() as clients:

        def store(client: Client) -> Store:
            return Store(clients.enter_context(client))

        direct = store(hidden_cluster.direct_client(namespace=namespace))
        # A deadline so short that many outcomes are unknown when it expires.
        hasty = store(hidden_cluster.client(namespace=namespace, deadline=0.1))
        commits = uncertain = counted = 0
        copy = direct.usevar("copied")
        copy.store = hasty
        with Losses(hidden_cluster.proxies, seed=3) as losses:
            # A slow machine needs more losses before both outcomes have occurred often enough.
            while losses.times < LOSSES or counted <= LOSSES or not uncertain:
                commits += 1
                copy.set(commits)
                uncertain += commit_certainly(copy)
                assert copy.version == commits
                is_counted, times = settle(functools.partial(hasty.transact, increment))
                counted += is_counted
                uncertain += times
        found = direct.read("copied", "count").variables
    assert [(one.version, one.value) for one in found] == [(commits,) * 2, (counted,) * 2]
    report(
        "stm in Python: a lossy network",
        f"{commits + counted} commits, losses {losses.times} times, {uncertain} times uncertain; "
        "each applied once",
    )


# A value that was set on the copy meanwhile is committed on top.
# guarantee: commit-outcomes
def test_uncertain_commit_is_settled_by_committing_again(
    pausable_cluster: Cluster, namespace: str
) -> None:
    def stores() -> Store:
        return Store(pausable_cluster.client(namespace=namespace))

    # Each has a session already. Without one, a client cannot send an uncertain commit.
    copy, same, other = (stores().usevar(key) for key in "xyz")
    store = stores()
    for each in (copy, same, other):
        commit_certainly(each)
    pausable_cluster.pause(*pausable_cluster.followers())
    for each in (copy, same, other):
        each.set("uncertain")
    with hurried(expiring(1.0), *(each.store.client for each in (copy, same, other))):
        for committing in [begin(each.commit) for each in (copy, same, other)]:
            with pytest.raises(CommitUncertain, match="commit again to settle it"):
                committing.result(HANG)
    assert [each.version for each in (copy, same, other)] == [1, 1, 1]
    copy.set("on top")
    # The clone does not know about the commit, so it does not settle it.
    clone = other.clone()
    pausable_cluster.resume()
    begin(commit_certainly, copy).result(HANG)
    assert (copy.version, store.usevar("x").value) == (3, "on top")
    begin(commit_certainly, same).result(HANG)
    assert (same.version, store.usevar("y").value) == (2, "uncertain")
    begin(commit_certainly, other).result(HANG)
    assert not is_applied(clone.commit)
    assert store.usevar("z").version == 2


# Only the client that sent a commit can settle it. Another client reports that it cannot.
# guarantee: commit-outcomes, exactly-once
def test_uncertain_commit_is_not_settled_by_a_forks_child(
    pausable_cluster: Cluster, namespace: str
) -> None:
    followers = [pausable_cluster.processes[node].pid for node in pausable_cluster.followers()]
    with ProcessPoolExecutor(1, spawn) as processes:
        processes.submit(settle_in_child, pausable_cluster.endpoints, namespace, followers).result(
            HANG
        )
    with pausable_cluster.client(namespace=namespace) as client:
        assert Store(client).usevar("x").version == 2


def settle_in_child(endpoints: list[str], namespace: str, followers: list[int]) -> None:
    store = Store(Client(endpoints, namespace=namespace, deadline=HANG), budget=HANG)
    copy = store.usevar("x")
    commit_certainly(copy)
    for pid in followers:
        freeze(pid)
    with hurried(expiring(1.0), store.client), pytest.raises(CommitUncertain):
        copy.commit()
    parent = os.getpid()

    def in_vain() -> None:
        with pytest.raises(CommitUncertain, match=f"process {parent} has sent it"):
            copy.commit()

    for pid in followers:
        os.kill(pid, signal.SIGCONT)
    assert in_child(in_vain) == 0
    commit_certainly(copy)
    assert copy.version == 2


# The commit is reported as definitely not applied within the budget, even if the response is in
# flight for longer than the margin by which a node answers early.
# guarantee: commit-outcomes
def test_commit_without_a_leader_is_busy_within_its_budget(namespace: str) -> None:
    budget = 0.25
    with (
        run_cluster(3, LATE_ELECTIONS, HiddenCluster) as hidden_cluster,
        hidden_cluster.client(namespace=namespace, deadline=2 * HANG) as client,
    ):
        copy = Store(client, budget=budget).usevar("x")
        commit_certainly(copy)
        leader = hidden_cluster.leader()
        left = (leader + 1) % 3
        hidden_cluster.proxies[left].delay = 0.01
        # Take the leader down last, or the remaining node could be elected.
        for node in ((leader + 2) % 3, leader):
            hidden_cluster.proxies[node].refuse()
            hidden_cluster.kill(node)

        def knows_a_leader() -> bool:
            return bool(client.cluster.status(hidden_cluster.direct[left]).header.leader_id)

        wait_until(lambda: not knows_a_leader(), "it has noticed")
        begun = time.monotonic()
        with pytest.raises(BusyRetry, match="busy; nothing was committed"):
            copy.commit()
        took = time.monotonic() - begun
        assert 0.8 * budget < took < bound(2 * budget)
        report("stm in Python: busy without a leader", f"{took * 1000:.0f} ms")
        hidden_cluster.mend()
        commit_certainly(copy)
        assert copy.version == 2


# Like a commit, it ends within the budget, not the client's deadline.
@pytest.mark.default_limits
def test_reading_a_copy_is_busy_if_no_node_can_be_reached() -> None:
    # Bind the port, so that nothing else listens on it.
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        store = Store(Client(address, deadline=NEVER))
        begun = time.monotonic()
        with pytest.raises(BusyRetry, match="busy: unavailable") as caught:
            store.usevar("x")
        assert [attempt.endpoint for attempt in caught.value.attempts] == [address]
        with pytest.raises(BusyRetry):
            store.using("x", "y")
        assert 0.5 <= time.monotonic() - begun < bound(2)


def test_reading_a_copy_waits_for_an_election(
    faulty_cluster: Cluster, faulty_stores: Stores
) -> None:
    store = faulty_stores()
    commit_certainly(store.usevar("x"))
    # The budget is for reaching a node, and the remaining node has been reached.
    gone = faulty_cluster.leader()
    left = [node for node in faulty_cluster.nodes if node != gone]
    with Client(faulty_cluster.endpoints[left[0]], namespace=store.client.namespace) as client:
        client.engine.runtime.pool._add = lambda *_, **__: None
        Store(client).usevar("x")
        faulty_cluster.pause(left[1])
        faulty_cluster.kill(gone)
        reading = begin(Store(client, budget=BUDGET).usevar, "x")
        assert not wait([reading], 3 * BUDGET).done
        faulty_cluster.resume()
        assert reading.result(HANG).version == 1


# As for a client that was cut off for longer than its session lasts.
def test_uncertain_commit_without_its_session_says_to_read_again(
    hidden_cluster: HiddenCluster, namespace: str
) -> None:
    with (
        hidden_cluster.client(namespace=namespace) as client,
        hidden_cluster.direct_client(namespace=namespace) as direct,
    ):
        copy = Store(client).usevar("x")
        commit_certainly(copy)
        session = client.engine.runtime.sessions._current
        assert session is not None
        hidden_cluster.proxies.flow(down=Flow.DROP)
        with (
            hurried(expiring(0.5), client),
            pytest.raises(CommitUncertain, match="commit again to settle it") as open_yet,
        ):
            copy.commit()
        wait_until(lambda: Store(direct).usevar("x").version == 2, "it was applied")
        direct.engine.read(calls.CLOSE_SESSION, CloseSessionRequest(session_id=session.id)).result()
        hidden_cluster.mend()
        with pytest.raises(CommitUncertain, match="read the variables again") as lost:
            copy.commit()
        assert lost.value.commit is None
        # Otherwise a program that retries every uncertain commit would retry forever.
        with pytest.raises(OutcomeUnknown, match="read the variables again") as settled:
            copy.commit()
        assert not isinstance(settled.value, CommitUncertain)
        assert Store(direct).usevar("x").version == 2
    in_another_process = pickle.loads(pickle.dumps(open_yet.value))
    assert in_another_process.commit is None
    assert "read the variables again" in str(in_another_process)
