"""The settings of a supervised master, its shared logs, and SQLite's errors."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import sqlite3
import subprocess
import sys
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from buildbot.config import ConfigErrors

from holdfast.buildbot import Holdfast, adapter
from holdfast.buildbot.core.outage import Outage, outage_of
from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.supervised.configuration import with_plugin
from tests.support.checkout import ROOT

WRITER = """
import sys
from twisted.python.logfile import LogFile
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.supervised import logs

log = LogFile.fromFullPath(sys.argv[1], rotateLength=2000)
logs.share(Patches())
print(flush=True), input()
for nth in range(2000):
    log.write(f"{sys.argv[2]} {nth}\\n")
"""


@pytest.fixture
def arguments(tmp_path, monkeypatch):
    """Returns the plug-in's arguments for a ``holdfast.cfg`` and the services of a site."""
    monkeypatch.chdir(tmp_path)

    def load(text, *services):
        (tmp_path / "holdfast.cfg").write_bytes(text.encode())
        site = {"title": "t", "services": list(services)}
        (plugin,) = with_plugin(site, None)["services"]
        assert site == {"title": "t", "services": list(services)}
        return adapter.services.arguments_of(plugin)[1]

    return load


def test_settings_file_sees_the_configuration_also_as_windows_saves_it(arguments):
    found = arguments("\ufeffimport os\r\n_name = c['title']\r\nresume = [_name]\r\n")
    assert found == {"resume": ["t"], "database": "shared", "standby": True}


@pytest.mark.parametrize(("text", "seconds"), [("", 1800), ("watchdog = 0", 0)])
def test_default_of_the_watchdog_is_the_supervisors(arguments, text, seconds):
    plugin = Holdfast(**arguments(text))
    plugin.supervision = SimpleNamespace(watchdog_s=1800, complete=lambda settings: settings)
    assert plugin.settings().watchdog == seconds


def test_plugin_in_master_cfg_is_honoured(arguments):
    found = arguments("lease = 5", Holdfast("ci:7480", database="shared", standby=True))
    assert (found["endpoints"], found["lease"]) == ("ci:7480", 5)


def test_only_the_plugin_in_master_cfg_finds_a_cluster_in_the_environment(arguments, monkeypatch):
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "ci:7480")
    assert "endpoints" not in arguments("")
    assert arguments("", Holdfast(database="shared", standby=True))["endpoints"] == "ci:7480"


def test_empty_variable_does_not_select_the_embedded_node(arguments, monkeypatch):
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "")
    with pytest.raises(ConfigErrors, match="HOLDFAST_ENDPOINTS is empty"):
        arguments("", Holdfast(database="shared", standby=True))
    assert "endpoints" not in arguments("")
    assert arguments("", Holdfast("ci:7480", database="shared", standby=True))["endpoints"]


@pytest.mark.parametrize(
    ("text", "given", "error"),
    [
        ("resum = []", None, "resum is not a setting; did you mean resume"),
        ("standby = False", None, "always True"),
        ("resume: ['nightly']", None, "sets nothing; write resume = "),
        ("resume = lambda name: True", None, "resume must be a list of names"),
        ("repeatable = [dict]", None, "repeatable must be a list of names or step classes"),
        ("lease = '30s'", None, "lease must be .* is '30s'; write a number"),
        ("watchdog = None", None, "watchdog must be .* write a number"),
        ("namespace = 1", None, "namespace must be a string"),
        ("endpoints = [('ci', 7480)]", None, "endpoints must be 'host:port"),
        ("lease = 0", None, "lease must be"),
        ("\nresume = [build]", None, r"NameError.*holdfast.cfg, line 2"),
        ("", {}, "database='shared', standby=True, or remove it"),
        ("lease = 5", {"lease": 6, "database": "shared", "standby": True}, "both set lease"),
    ],
)
def test_wrong_settings_are_refused_with_the_remedy(arguments, text, given, error):
    with pytest.raises(ConfigErrors, match=error):
        arguments(text, *([] if given is None else [Holdfast(**given)]))


def test_three_masters_rotate_one_log_without_loss(tmp_path):
    with contextlib.ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "cwd": ROOT / "python"}
        command = [sys.executable, "-c", WRITER, tmp_path / "twistd.log"]
        writers = [stack.enter_context(subprocess.Popen([*command, x], **pipes)) for x in "abc"]
        for writer in writers:
            writer.stdout.readline()
        for writer in writers:
            writer.stdin.write(b"\n")
            writer.stdin.close()
    logs = list(tmp_path.iterdir())
    lines = sorted(line for log in logs for line in log.read_text().splitlines())
    assert lines == sorted(f"{name} {nth}" for name in "abc" for nth in range(2000))
    assert len(logs) > 1


def test_only_a_supervisor_may_use_sqlite_and_only_in_a_file(tmp_path):
    with sa.create_engine(f"sqlite:///{tmp_path}/state.sqlite").connect() as conn:
        assert dialects.unfit(conn, {}, is_supervised=True) is None
        assert "not sqlite" in dialects.unfit(conn, {})
    with sa.create_engine("sqlite://").connect() as conn:
        assert "in memory" in dialects.unfit(conn, {}, is_supervised=True)


@pytest.mark.parametrize(
    ("statement", "outage"),
    [
        ("BEGIN IMMEDIATE", Outage.UNREACHABLE),
        ("SELECT x FROM missing", Outage.OTHER),
        ("SELECT FROM", None),
        ("SELECT " + "+".join("1" * 2000), None),
    ],
    ids=["locked", "missing table", "malformed", "too deep"],
)
def test_only_a_locked_sqlite_database_holds_up_all_calls(tmp_path, statement, outage):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/db", connect_args={"timeout": 0})
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as other, engine.connect() as conn:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(sa.exc.OperationalError) as raised:
            conn.exec_driver_sql(statement)
    assert outage_of(raised.value) is outage
