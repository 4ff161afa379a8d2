"""``up`` plans every step that a machine needs, in order, and no other one."""

from __future__ import annotations

import contextlib
import io

import pytest

from holdfast_site import database, host, master, patroni, proxy, render
from tests.support.checkout import ROOT

from .example import edited
from .machine import WHEEL, Machine

DEPLOY = "Deploy the configuration in /var/lib/buildbot/master, for a new process"
NEW_MACHINE = """\
List the machines in /etc/hosts
Switch Debian's own PostgreSQL server off
Create the user buildbot and /var/lib/buildbot/master
Install /opt/patroni
Install /opt/buildbot
Install /etc/holdfast/seed
Install /etc/holdfast/admin.credential
Install /etc/patroni/passwords.yml
Install /etc/patroni/patroni.credential
Install /var/lib/buildbot/.pgpass
Install /var/lib/buildbot/master/ci.credential
Join the cluster
Make the database's certificate
Make the machines' certificate
Start holdfast
Start patroni
Start haproxy
Start keepalived
Start holdfast-site-finish.path
Deploy buildbot.tac, master.cfg, own.py in /var/lib/buildbot/master, for a new process
Enable buildbot@master
Start holdfast-site-check.timer
Start holdfast-site-backup.timer
Start holdfast-site-upkeep.timer
Start holdfast-site-report.socket
Give Patroni's settings in the cluster a maximum_lag_on_failover
Start the first backup
"""


def plan(machine: Machine, **flags: bool) -> list[str]:
    """The lines of a dry run, without the differences of files."""
    with contextlib.redirect_stdout(io.StringIO()) as said:
        machine.up(dry_run=True, **flags)
    lines = said.getvalue().replace(str(machine.root), "").splitlines()
    return [line for line in lines if line[:1].isalpha()]


def configure(machine: Machine, **values: object) -> None:
    text = edited(host.read(machine.path / "site.conf"), **values)
    machine.put(machine.path, {"site.conf": text})


def test_new_machine_gets_everything(machine: Machine) -> None:
    machine.lose_disk()
    machine.put(database._DEBIANS, {"15/main/PG_VERSION": "15"})
    configure(machine, backups=machine.root / "empty")
    del machine.stored[patroni.LAG]
    assert plan(machine) == NEW_MACHINE.splitlines()


def test_machine_without_master_or_database_gets_only_a_node(machine: Machine) -> None:
    machine.lose_disk()
    machine.put(database._DEBIANS, {"15/main/PG_VERSION": "15"})
    machine.has_primary = False
    configure(machine, masters="ci-2 ci-3", database="postgresql://buildbot@db/buildbot")
    assert plan(machine) == [
        "List the machines in /etc/hosts",
        "Install /etc/holdfast/seed",
        "Install /etc/holdfast/admin.credential",
        "Join the cluster",
        "Start holdfast",
        "Start holdfast-site-report.socket",
    ]


def test_stopped_and_disabled_units_come_back(machine: Machine) -> None:
    machine.stop("patroni")
    machine.enabled -= {"haproxy", master.UNIT}
    assert plan(machine) == ["Start patroni", "Enable haproxy", f"Enable {master.UNIT}"]


def test_packages_of_a_running_master_are_only_tried(machine: Machine) -> None:
    machine.put(machine.path, {WHEEL: "new"})
    trial = "Check that the packages for /opt/buildbot can be had"
    assert plan(machine) == ["Install /opt/patroni", trial, DEPLOY]
    machine.stop(master.UNIT)
    assert plan(machine) == ["Install /opt/patroni", "Install /opt/buildbot", DEPLOY]


def test_proxy_has_the_certificate_before_it_is_reloaded(machine: Machine) -> None:
    configure(machine, certificate=ROOT / "python/tests/support/certificates/node.pem")
    assert plan(machine)[:2] == ["Give the proxy the certificate", "Reload haproxy"]
    machine.up()
    assert host.read(render.CERTIFICATE) == machine.site.certificate()
    assert plan(machine) == ["Nothing to change."]


def test_proxy_is_restarted_only_on_request_and_if_an_old_process_would_keep_workers(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    restart = "Restart haproxy, to end its old processes (cuts running builds)"
    machine.put(machine.path, {"haproxy.extra.cfg": "backend more\n"})
    assert plan(machine, cut_builds=True) == ["Reload haproxy"]
    monkeypatch.setattr(proxy, "workers", lambda _port: [99])
    assert plan(machine) == ["Reload haproxy"]
    assert plan(machine, cut_builds=True) == ["Reload haproxy", restart]
    machine.up()
    assert plan(machine, cut_builds=True) == ["Nothing to change."]
    monkeypatch.setattr(proxy, "stranded_workers", lambda _settings: True)
    assert plan(machine, cut_builds=True) == [restart]


def test_master_that_the_settings_remove_stops_before_its_proxy(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "workers", lambda _port: [99])
    configure(machine, masters="ci-2 ci-3")
    assert plan(machine) == [
        "Stop and disable holdfast-site-finish.path",
        f"Stop and disable {master.UNIT}",
        "Stop and disable keepalived (cuts running builds)",
        "Stop and disable haproxy (cuts running builds)",
        "Stop and disable holdfast-site-check.timer",
        "Stop and disable holdfast-site-backup.timer",
        "Stop and disable holdfast-site-upkeep.timer",
    ]
