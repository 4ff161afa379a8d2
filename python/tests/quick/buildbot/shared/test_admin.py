"""The operator's command changes what it names, and nothing if a name is wrong."""

from __future__ import annotations

import pytest

from holdfast.buildbot import admin

from .services import Scheduler, fail


@pytest.fixture
def run(site, monkeypatch, capsys):
    monkeypatch.setattr(admin, "connect", lambda *_, **__: site.database.engine.begin())

    def run(verb, *arguments, code=0):
        assert admin.main([verb, "URL", *arguments]) == code
        return "".join(capsys.readouterr())

    return run


def test_skipped_changes_are_retried_or_dismissed(site, run):
    site.start(scheduler := Scheduler(dict.fromkeys("ab", fail))).push("a", "b")
    assert site.take_errors() == [ValueError] * 2
    scheduler.on.clear()
    assert "has skipped changes/9" in run("retry", "1", "9", code=1)
    assert "'typo' has skipped a change" in run("retry", "--all", "--scheduler=typo", code=1)
    assert run("dismiss", "1") == "dismissed changes/1 for scheduler\n"
    assert run("retry", "--all") == "scheduler will get changes/2 again\n"
    assert "retrying" in run("skipped")
    site.wait(2, 2)
    assert site.built() == ["b"]


def test_only_a_stopped_master_is_forgotten(site, run):
    assert "has no rows of the" in run("masters", code=1)
    master = site.start(Scheduler())
    assert "it is running" in run("forget", master.name, code=1)
    master.stop()
    site.wait()
    assert run("forget", master.name) == f"forgot {master.name}\n"
    assert "nothing is kept" in run("forget", master.name, code=1)


@pytest.mark.parametrize(
    "line", ["retry URL", "dismiss URL 1 --all", "masters URL --all", "masters URL a"]
)
def test_wrong_usage_is_refused(line):
    with pytest.raises(SystemExit, match="2"):
        admin.main(line.split())
