"""Two masters with a GitPoller: the other takes over when the owner stops or freezes."""

from __future__ import annotations

import signal

from tests.support.buildbot.masters import now
from tests.support.scale import HANG, bound, report, scale, summary


# A master that stops cleanly hands over at once, but only after it has stopped polling.
# guarantee: no-poll-after-lease-loss
def test_stopped_owner_hands_over(pair, claimant):
    took = []
    for _ in range(scale(10, 1)):
        owner, heir = pair.start().owner()
        held = claimant()
        at = owner.signal(signal.SIGTERM)
        owner.process.wait(HANG)
        # It has released its claim. A lease left to expire would still hold it.
        after = claimant()
        assert after is None or after.token != held.token
        polled = pair.wait_poll(at, master=heir)
        took.append(polled - at)
        assert max(owner.stamps("end")) <= polled, "the owner polled until after the hand-over"
    report("Buildbot, owner stopped (SIGTERM), until its heir has polled", summary(took))
    assert max(took) <= bound(0.3)


# A master that was frozen for longer than its lease never polls under its stale claim.
# guarantee: no-poll-after-lease-loss
def test_frozen_owner_makes_no_stray_poll(pair):
    strays = 0
    rounds = scale(15, 1)
    for _ in range(rounds):
        owner, heir = pair.owner()
        owner.forget_log()
        at = owner.signal(signal.SIGSTOP)
        pair.wait_poll(at, master=heir)
        woke = owner.signal(signal.SIGCONT)
        # Once it has queued again, it knows that it lost the claim.
        owner.wait_log("is not owned by this master any more")
        pair.wait_poll(now(), master=heir)
        strays += len(owner.polls_since(woke))
    report("Buildbot, owner frozen (SIGSTOP) past its lease, stray polls", f"{strays} in {rounds}")
    assert strays == 0


# The clock check alone keeps it from polling, even if it is never notified of the loss.
# guarantee: no-poll-after-lease-loss
def test_frozen_owner_that_is_not_told_makes_no_stray_poll(pair):
    owner, heir = pair.owner()
    owner.forget_log()
    owner.ask("master.service_manager.namedServices['Holdfast'].layout.lost = lambda source: None")
    at = owner.freeze_between_polls()
    pair.wait_poll(at, master=heir)
    woke = owner.signal(signal.SIGCONT)
    owner.wait_log("is not owned by this master any more")
    # It must still consider itself active, and its poller must still be running.
    still = "[source] = master.change_svc; return source.active and source.doPoll.running"
    assert owner.ask(still) is True
    pair.wait_poll(now() + 2, master=heir)
    assert owner.polls_since(woke) == []
    owner.kill()
