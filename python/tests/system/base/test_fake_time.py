"""Leases and time-outs follow the real time, whatever a program's tests do to the clock."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import pytest

from tests.system.base.test_exit import run  # noqa: F401 - fixture

FAKES = {
    "freezegun": "import freezegun; fake = freezegun.freeze_time('2200-01-01')",
    "time-machine": "import time_machine; fake = time_machine.travel(7.3e9, tick=False)",
}
PROGRAM = """
    import time
    from holdfast.persistence import Object, make_store

    def work():
        with client.locks.hold("job", ttl=600) as held:
            assert held.wait_lost(0.01) is None
            until = held._lease.life.until
            held._lease.renew_every(0.01)
            while held._lease.life.until < until + 0.3:
                time.sleep(0.01)
        say(time.time() > 7e9)

    client = connect()
    {start}
    work()
    # A directory's ids follow the wall clock, and end in 2112.
    make_store({directory!r}).save(Object("Job"))
    fake.stop()
    work()
"""


@pytest.mark.parametrize("is_imported_first", [True, False])
@pytest.mark.parametrize("library", FAKES)
def test_renewals_and_time_outs_go_on(run, tmp_path, library, is_imported_first):  # noqa: F811
    before, after = ("", "fake.start()") if is_imported_first else ("fake.start()", "")
    program = PROGRAM.format(start=after, directory=tmp_path.as_uri())
    assert run(program, f"{FAKES[library]}\n{before}") == ["True", "False", "handler"]
