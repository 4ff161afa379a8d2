"""Two sites on copies of one database, with the same settings, do not steer each other."""

# guarantee: database-identity

from __future__ import annotations

import contextlib

from .farm import CANCELLED, SUCCESS
from .test_messages import force

STRANGER = "which has no heartbeat in this database"


@contextlib.contextmanager
def staging_of(farm, new_farm, twin):
    """Runs a master on a copy of the database, under the id of ``twin``."""
    with new_farm(s={"plugin": farm.plugin}).on_a_copy(farm.hosts[-1], twin) as staging:
        staging.start()
        assert staging.hosts[0].id == twin.id
        yield staging


def test_neither_site_acts_on_the_messages_of_the_other(new_farm):
    with new_farm(a={}, web={"is_engine": False}, unused={}) as farm:
        engine, web, _ = farm.hosts
        farm.start(engine, web)
        with staging_of(farm, new_farm, web) as staging, farm.holding("child"):
            [copy] = staging.hosts
            with staging.holding("child"):
                force(web, "parent", "r")
                force(copy, "parent", "r")
                child = farm.running("r", "child")[0]
                assert staging.running("r", "child")[0] == child
                engine.ask(
                    f"master.mq.impl.bus.send(('control', 'builds', '{child}', 'stop'), {{}})"
                )
                copy.wait_log(STRANGER)
            staging.wait(lambda: staging.results("r") == [SUCCESS] * 2, "staging's test passes")
            engine.wait_log(STRANGER)

            # Through WAMP, the messages of the copy arrive like local ones.
            assert not engine.ask("""
            [bsid] = master.scheduler_manager.namedServices["trigger"]._waiters
            master.mq.produce(("buildsets", str(bsid), "complete"), {"bsid": bsid, "results": 0})
            epoch = master.service_manager.namedServices["Holdfast"].layout._membership.epoch
            for heir in ({}, {"heir": "of the copy"}):
                master.mq.produce(("holdfast", "builds", "taken"), {"epoch": epoch, **heir})
            """)
            web.control(f"builds/{child}", "stop", reason="a test")
            farm.wait(lambda: None not in farm.results("r"), "the parent ends")
            assert farm.results("r") == [CANCELLED] * 2
            assert not engine.errors() + copy.errors()
