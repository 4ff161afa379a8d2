"""A request to poll reaches the change source's owner, from any master."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.changes.base import ChangeSource, ReconfigurablePollingChangeSource

from holdfast.buildbot.polling.poll_requests import SERVED, PollRequests

from ..stored_values import LATENCY_S, Values


class Poller(ReconfigurablePollingChangeSource):
    def __init__(self, requests, *, is_owner=False, name="git"):
        super().__init__(name=name)
        self.active, self.doPoll, self.polls = is_owner, SimpleNamespace(running=True), 0
        requests.install(self)

    def force(self):
        self.polls += self.active and self.doPoll.running


@pytest.fixture
def cluster(clock):
    return Values(clock)


def master(cluster):
    requests = PollRequests(cluster)
    requests.start()
    requests.install(ChangeSource(name="no poller"))
    cluster.reactor.wait(1)
    return requests


def test_owner_needs_no_cluster(cluster, clock):
    owner = Poller(master(cluster), is_owner=True)
    owner.force()
    clock.wait(1)
    assert (owner.polls, cluster.writes) == (1, 0)


def test_requests_wait_for_an_owner_that_polls_and_cause_one_poll(cluster, clock):
    asked, owner = Poller(master(cluster)), Poller(master(cluster), is_owner=True)
    owner.doPoll.running = False
    for _ in range(200):
        asked.force()
    clock.wait(1)
    assert cluster.writes == 2
    owner.doPoll.running = True
    clock.wait(1)
    assert (owner.polls, cluster.objects["requests"]["git"].value, clock.calls) == (1, SERVED, [])
    cluster.put("requests", "git", None)
    clock.wait(1)
    assert owner.polls == 1


def test_request_names_no_login_and_reaches_an_owner_with_another(cluster, clock):
    asked = Poller(master(cluster), name="https://one@forge/app")
    owner = Poller(master(cluster), name="https://other@forge/app", is_owner=True)
    asked.force()
    clock.wait(1)
    assert (owner.polls, list(cluster.objects["requests"])) == (1, ["https://forge/app"])


def test_request_outlasts_an_outage(cluster, clock, log):
    asked, owner = Poller(master(cluster)), Poller(master(cluster), is_owner=True)
    for nth in (1, 2):
        cluster.is_down = True
        asked.force()
        clock.wait(1)
        cluster.is_down = False
        clock.wait(1)
        assert (owner.polls, log.count("retrying")) == (nth, nth)


@pytest.mark.parametrize("is_asked_again", [False, True])
def test_failed_answer_is_repeated_and_replaces_no_newer_request(cluster, clock, is_asked_again):
    owner = Poller(master(cluster), is_owner=True)
    cluster.put("requests", "git", b"1")
    cluster.is_down = True
    clock.wait(1.5 * LATENCY_S)
    if is_asked_again:
        owner.active = False
        owner.force()
    clock.wait(1)
    cluster.is_down = False
    clock.wait(1)
    assert (cluster.objects["requests"]["git"].value != SERVED) == is_asked_again


def test_replaced_poller_and_stopped_master_send_nothing(cluster, clock):
    requests = master(cluster)
    old, new = Poller(requests), Poller(requests)
    requests.remove(old)
    for poller, writes in [(old, 0), (new, 1)]:
        poller.force()
        clock.wait(1)
        assert cluster.writes == writes
    requests.stop()
    new.force()
    assert clock.calls == []
