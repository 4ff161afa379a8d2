"""The shipped units take the machine's name when they start, because DHCP may set it late."""

from __future__ import annotations

import os
import re
import shlex
import subprocess

from tests.support.checkout import ROOT
from tests.support.scale import HANG


def start(unit, directory, host="ci-7.example.org", **environment):
    """Runs a unit's command with programs that print what they get, and only those in PATH."""
    show = 'echo "$@"; env | grep ^PATRONI_ | sort'
    for name, script in {"holdfast": show, **({"uname": f"echo {host}"} if host else {})}.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    text = (ROOT / "docs/deploy" / unit).read_text().replace("\\\n", " ")
    (line,) = re.findall("^ExecStart=(.*)", text, re.MULTILINE)
    command = shlex.split(line.replace("$$", "$").replace("/opt/patroni/bin/patroni", "holdfast"))
    command[0], environment["PATH"] = "/bin/sh", str(directory)
    return subprocess.check_output(command, env=environment, text=True, timeout=HANG).splitlines()


def test_no_unit_has_the_host_name_from_when_it_was_loaded():
    units = [*ROOT.glob("docs/deploy/**/*.service"), *ROOT.glob("packaging/**/*.service")]
    assert units
    assert [unit.name for unit in units if re.search("%[Hlq]", unit.read_text())] == []


def test_a_master_is_named_after_its_machine(tmp_path):
    assert start("holdfast-master.service", tmp_path) == [
        "changesource claim app --as app@ci-7.example.org --rejoin -- /usr/local/bin/app"
    ]


def test_patroni_gets_the_short_name(tmp_path):
    assert start("site/patroni.service", tmp_path) == [
        "/etc/patroni",
        "PATRONI_NAME=ci-7",
        "PATRONI_POSTGRESQL_CONNECT_ADDRESS=ci-7:5432",
        "PATRONI_RESTAPI_CONNECT_ADDRESS=ci-7:8008",
    ]


def test_the_host_name_needs_no_path(tmp_path):
    (line,) = start("holdfast-master.service", tmp_path, host=None)
    assert f" app@{os.uname().nodename} " in line


def test_patroni_keeps_the_operators_name(tmp_path):
    lines = start("site/patroni.service", tmp_path, PATRONI_NAME="db")
    assert lines[1:3] == ["PATRONI_NAME=db", "PATRONI_POSTGRESQL_CONNECT_ADDRESS=ci-7:5432"]
