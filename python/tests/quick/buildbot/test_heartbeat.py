"""A master notices its own database outage, which other masters may have shared."""

# guarantee: one-active-master, silent-masters-are-replaced

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.shared.database import heartbeat

LEASE_S, PERIOD_S = 6, heartbeat.STANDBY_PERIOD_MAX_S
SEEN, BLIND = call.sighted([], PERIOD_S), call.sighted(None, 0.0)


@pytest.mark.parametrize(
    ("late_s", "told"),
    [
        (LEASE_S / 2, [SEEN]),
        (LEASE_S / 2 + PERIOD_S, [BLIND, SEEN]),
        (
            LEASE_S + PERIOD_S,
            [call.database_changed(False), BLIND, call.database_changed(True), SEEN],
        ),
    ],
)
def test_late_answer_counts_as_an_outage(
    monkeypatch: pytest.MonkeyPatch, late_s: float, told: list[object]
) -> None:
    threads = []

    def thread(**options: object) -> SimpleNamespace:
        threads.append(SimpleNamespace(ident=None, start=lambda: None, **options))
        return threads[-1]

    stand_ins = {"Thread": thread, "current_thread": lambda: threads[-1]}
    threading = SimpleNamespace(**{**vars(heartbeat.threading), **stand_ins})
    monkeypatch.setattr(heartbeat, "threading", threading)
    reactor = SimpleNamespace(callFromThread=lambda function: function())
    membership = SimpleNamespace(is_at_rest=lambda _: False, beat=lambda _: [])
    listener = Mock(lease=lambda: None)
    heart = heartbeat.Heartbeat(reactor, membership, listener)
    heart.start(ClusterSettings(standby=True, lease=LEASE_S))
    for _ in range(round(late_s / PERIOD_S)):
        heart._tick()
    threads[-1].target()
    assert listener.mock_calls == told
