"""The client works in a program that gevent has monkey-patched."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import pytest

from tests.system.base.test_exit import run  # noqa: F401 - fixture

PATCH = "import gevent.monkey; gevent.monkey.patch_all()"


def test_exit_frees_locks_and_does_not_hang_in_a_generator(run, client):  # noqa: F811
    program = """
        def values():
            with connect() as client:
                client.state.get_object_id("last", "Test")
                yield

        lock, unfinished = connect().locks.hold("held", ttl=600), values()
        next(unfinished)
    """
    assert run(program, PATCH) == ["handler"]
    assert client.locks.get("held") is None


@pytest.mark.parametrize("first", ["count()", "pool.apply(count)"])
def test_thread_pool_and_greenlets_share_a_client(run, first):  # noqa: F811
    program = f"""
        client, pool = connect(), gevent.get_hub().threadpool

        def count():
            with client.locks.hold("count", ttl=600):
                id_ = client.state.get_object_id("count", "Test")
                client.state.update(id_, "marks", lambda marks: (marks or b"") + b"x")
                return len(client.state.get(id_, "marks").value)

        {first}
        counting = [spawn(count) for spawn in (pool.spawn, gevent.spawn) * 2]
        say(sorted(one.get() for one in counting))
    """
    assert run(program, PATCH) == ["[2, 3, 4, 5]", "handler"]


def test_a_backlog_lets_other_greenlets_run(run):  # noqa: F811
    program = """
        from holdfast.transfer import ValueRow
        from holdfast.watch import StateFilter

        client = connect()
        id_ = client.state.get_object_id("backlog", "Test")
        watch = client.watch(StateFilter(id_))
        client.state.import_rows([ValueRow(id_, str(n), b"") for n in range(300)])
        next(watch)  # One response has brought all of them.
        other = gevent.spawn(lambda: None)
        for _ in range(299):
            next(watch)
        say(other.ready())
    """
    assert run(program, PATCH) == ["True", "handler"]


def test_a_signal_handler_begins_a_stop_and_is_refused_other_calls(run, client):  # noqa: F811
    program = """
        import signal

        def handle(*_):
            say(gevent.getcurrent() is gevent.get_hub())
            master.stop()
            say(master.status)
            try:
                client.locks.get("job")
            except RuntimeError as error:
                say("gevent.signal_handler" in str(error))

        def reach(status):
            while master.status != status:
                gevent.sleep(0.01)

        client = connect()
        master = client.standby("s", "m", ttl=600).start(lambda turn: turn.wait_stopping())
        reach("owner")
        signal.signal(signal.SIGTERM, handle)
        gevent.get_hub().loop.run_callback(signal.raise_signal, signal.SIGTERM)
        reach("stopped")
    """
    assert run(program, PATCH) == ["True", "stopping", "True", "handler"]
    assert not any(one.lease_id for one in client.masters.list_masters())
