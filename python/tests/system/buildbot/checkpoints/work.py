"""Work of every kind, held back so that one fault strikes it all."""

from __future__ import annotations

import itertools
import secrets
from collections import Counter

from buildbot.process.results import FAILURE

_ROUNDS = itertools.count()
TRY = """
    from twisted.cred.credentials import UsernamePassword
    from twisted.spread import pb

    factory = pb.PBClientFactory()
    master.reactor.connectTCP('127.0.0.1', {port}, factory)
    remote = await factory.login(UsernamePassword(b'me', b'secret'))
    await remote.callRemote('try', 'main', 'base', (1, {patch!r}), '', '', ['job'])
    factory.disconnect()
"""
FIRE = """
    named = master.scheduler_manager.namedServices
    for timer in [*named['stable']._stable_timers.values(), named['nightly'].actuateAtTimer]:
        timer.reset(0)
    named['nightly'].actuateAt = master.reactor.seconds()
"""


class Work:
    """Its revisions end in the number of the round."""

    def __init__(self, rig, active, standby):
        self.rig, self._nth = rig, next(_ROUNDS)
        self._from = len(rig.steps("begin"))
        named = self.named
        rig.hold("test", "job", "merge", "child")
        for branch, step in (("job", "job"), ("merge", "merge"), ("parent", "child")):
            assert active.push(branch, named(branch)) == 200
            rig.wait_begun(step, named(branch))
        assert active.push("release", named("old"), named("red")) == 200
        assert active.push("merge", named("collapsed"), named("merged")) == 200
        assert active.push("nightly", named("nightly")) == 200
        for codebase in ("app", "lib"):
            assert active.push("stable", named(codebase), codebase=codebase) == 200
        _, (_, requests) = active.force(named("cancelled"))
        [request] = requests.values()
        assert active.control(f"buildrequests/{request}", "cancel")[0] == 200
        assert standby.ask(TRY.format(port=active.ports[0], patch=named("patch"))) is None
        [self._polled] = rig.repository.commit()
        assert standby.post("/change_hook/poller", None)[0] == 200
        self._text = secrets.token_urlsafe(1_500_000)
        assert standby.push("job", named("large"), comments=self._text) == 200
        assert standby.push("release", named("new")) == 200
        assert standby.force(named("refused")) == (503, None)
        rig.wait_begun("test", named("old"))
        rig.wait_ended("lint", named("new"))
        polled = "select 1 from object_state where name = 'lastRev' and instr(value_json, ?)"
        linting = """select 1 from buildrequests join builders b on b.id = builderid
            where name = 'lint' and not complete"""
        rig.wait(lambda: active.sql(polled, self._polled) and not active.sql(linting), "all waits")
        assert active.force(named("forced"))[0] == 200

    def named(self, what):
        return f"{what}-{self._nth}"

    def finish(self, active, *, interruptions=1):
        """Lets the work end on a master, and checks what has run."""
        rig, named = self.rig, self.named
        running = [("job", "job"), ("merge", "merge"), ("child", "parent"), ("test", "old")]
        rig.release()
        assert active.ask(FIRE) is None
        jobs = [*map(named, ("nightly", "patch", "large", "forced")), self._polled]
        once = [("job", one) for one in (*jobs, f"{named('app')}+{named('lib')}")]
        once += itertools.product(("lint", "test", "tidy"), map(named, ("old", "red", "new")))
        once += [("merge", named("merged")), ("parent", named("parent"))]
        once += [("deploy", named("old")), ("deploy", named("new"))]
        # A parent's retry repeats all that it triggers.
        again = [(step, named(what)) for step, what in (*running, ("job", "parent"))]
        for step in (*once, *again):
            rig.wait_ended(*step)
        rig.wait_idle(active)
        begun = Counter(one[:2] for one in rig.steps("begin")[self._from :])
        assert begun == {**dict.fromkeys(once, 1), **dict.fromkeys(again, 1 + interruptions)}
        assert rig.built("deploy")[-2:] == [named("old"), named("new")]
        text = active.sql("select comments from changes where revision = ?", named("large"))
        assert [one == (self._text,) for one in text] == [True]
        assert ["lint", FAILURE] in rig.reports(named("red"))[-1]
        rig.check()
