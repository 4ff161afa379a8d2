"""A pair with the plug-in of the previous release is upgraded by drains, under hooks."""

# guarantee: lossless-clean-stop

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.checkout import PREVIOUS
from tests.support.scale import HANG, report
from tests.system.buildbot.shared.farm import SUCCESS


@pytest.mark.full
@pytest.mark.timeout(30 * HANG)
def test_upgrade_of_a_pair_retries_no_build_and_loses_no_hook(new_rig):
    accepted, is_over = [], threading.Event()

    def send():
        for nth in itertools.takewhile(lambda _: not is_over.wait(1), itertools.count()):
            rig.front.hook(f"hook-{nth}", "quick")
            accepted.append(f"hook-{nth}")

    with new_rig() as rig, ThreadPoolExecutor() as threads:
        for host in rig.hosts:
            host.start_released(PREVIOUS)
        rig.open()
        sending = threads.submit(send)
        try:
            # The role passes from old to old, from old to new, and from new to new.
            for nth in range(3):
                old, heir = rig.pair()
                with rig.building("locked", f"held-{nth}"):
                    rig.drain(old, heir)
                assert rig.wait_results(f"held-{nth}", SUCCESS) == [old]
                assert old.process.wait(HANG) == 0
        finally:
            is_over.set()
        sending.result()
        rig.pair()
        assert not any(host.is_released() for host in rig.hosts)
        rig.wait(lambda: len(rig.scheduled("quick")) >= len(accepted), "all are scheduled")
        rig.check()
        assert sorted(rig.scheduled("quick")) == sorted(accepted)
        assert all(rig.results(one) == [SUCCESS] for one in accepted)
        report(f"upgrade of two masters with a standby from {PREVIOUS}", f"{len(accepted)} hooks")
