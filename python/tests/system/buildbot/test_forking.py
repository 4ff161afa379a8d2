"""Masters that start as forks hide no difference that new interpreters would have."""

from __future__ import annotations

import contextlib
import signal

import pytest

from tests.support.buildbot.masters import Pair, Site

HASH = "return hash('text')"


def test_hash_seeds_differ_and_a_new_variable_arrives(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = Pair(*(site.master(f"forking-{name}", "") for name in "ab"))
    a, b = pair.masters
    with contextlib.ExitStack() as stack:
        stack.callback(pair.stop)
        pair.start()
        hashes = {a.ask(HASH), b.ask(HASH)}
        a.kill()
        assert a.process.returncode == -signal.SIGKILL
        assert len({*hashes, a.start().wait_running().ask(HASH)}) == 3
        a.stop()
        assert a.process.returncode == 0
        monkeypatch.setenv("FLAVOUR", "sweet")
        assert a.start().wait_running().ask("import os; return os.getenv('FLAVOUR')") == "sweet"


def test_command_that_fails_is_noticed_with_its_output(site: Site) -> None:
    master = site.master("forking-broken", "1 / 0")
    with pytest.raises(AssertionError, match="division by zero"):
        site.run("checkconfig", str(master.path))
