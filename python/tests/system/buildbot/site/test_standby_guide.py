"""The commands of docs/buildbot/standby.md make a site that survives the loss of any machine."""

# guarantee: work-survives-its-master

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.scale import bound, report

from . import page
from .machines import wait
from .rig import ADDRESS, SUCCESS, request

pytestmark = pytest.mark.full

GUIDE = (ROOT / "docs/buildbot/standby.md").read_text()
STEPS = [page.blocks_in(GUIDE, one) for one in re.findall(r"^### (\d\. .*)", GUIDE, re.M)]
STOCK = """
/opt/buildbot/bin/pip uninstall --yes holdfast-cluster
useradd --system --create-home --home-dir /var/lib/buildbot buildbot
cd /var/lib/buildbot
runuser -u buildbot -- sh -ec '
  /opt/buildbot/bin/buildbot create-master master
  cat >master/settings.py
  echo "from settings import BuildmasterConfig" >master/master.cfg
  /opt/buildbot/bin/buildbot start --start_timeout=120 master'
"""
"""Its master.cfg needs a second file, and has neither ``c`` nor ``util``."""


@pytest.fixture(scope="module")
def rig(machines):
    rig, first = machines, machines.machines[0]
    for machine in rig.machines:
        prepare(machine, has_buildbot=machine is first)
    first.run(STOCK, Path(__file__).with_name("stock.cfg").read_text())
    rig.point_name_at(first.address)
    rig.start_workers()
    rig.build("history")

    follow(rig, *STEPS[:4])
    wait(lambda: roles(first) == ["active"], "the first master is active")
    follow(rig, STEPS[4])
    wait(lambda: "is marked active" in status(first), "a standby says why it waits")
    assert " down" not in status(first)
    wait_until_whole(rig)
    rig.point_name_at(ADDRESS)
    follow(rig, STEPS[5])
    return rig


def prepare(machine, *, has_buildbot=False):
    machine.run("cp /root/release/* .; cat /root/deploy/site/hosts >>/etc/hosts")
    machine.run("systemctl disable --now postgresql")
    if not has_buildbot:
        machine.run("rm -r /opt/buildbot")


def follow(rig, *steps):
    for step in steps:
        for place, commands in step:
            rig.type(place, commands)


def status(machine):
    return machine.attempt("holdfast status").stdout


def roles(machine):
    return sorted(re.findall(r"^ci-\S+ +separate .* (active|standby)\b", status(machine), re.M))


def wait_until_whole(rig):
    first = rig.machines[0]
    wait(lambda: roles(first) == ["active", "standby", "standby"], "two masters stand by")
    wait(lambda: "One more node can fail" in status(first), "the cluster is whole")


def give_address_to(rig, machine):
    others = [one for one in rig.machines if one is not machine]
    for one in others:
        one.run("systemctl stop keepalived")
    assert rig.addressee() is machine
    for one in others:
        one.run("systemctl start keepalived")


def build(rig, revision):
    """Repeats a hook until it is accepted, and waits for its build."""
    wait(lambda: rig.hook(revision), f"{revision} is accepted")
    wait(lambda: SUCCESS in rig.results(revision, "quick"), f"{revision} is built")


def test_each_master_has_the_history_and_status_has_no_warning(rig):
    for machine in rig.machines:
        [step, *_] = json.loads(request(machine.address, 8011, "/api/v2/builds/1/steps"))["steps"]
        assert step["results"] == SUCCESS
        assert "warning" not in status(machine).lower()


def test_each_machine_loses_its_power_while_it_has_the_address(rig):
    for machine in rig.machines:
        give_address_to(rig, machine)
        build(rig, f"before-{machine}")
        role = "active" if rig.active() is machine else "standby"
        began = time.monotonic()
        machine.power_off()
        build(rig, f"without-{machine}")
        seconds = time.monotonic() - began
        report(f"standby guide, power cut of {machine}", f"({role}) built after {seconds:.0f} s")
        assert seconds < bound(60)
        rig.boot(machine)
        wait_until_whole(rig)
        wait(lambda: rig.active() is rig.machines[0], "the first master is active")


def test_first_machine_is_replaced(rig):
    first = rig.machines[0]
    first.destroy()
    build(rig, "lost")
    active = rig.active()
    [node] = re.findall(r"^\W*(n\d+) .*ci-1:", active.run("holdfast members"), re.M)
    active.run(f"holdfast members replace {node}")
    rig.boot(first)
    prepare(first)
    for place, commands in [*STEPS[0], *STEPS[2][:-1], *STEPS[4]]:
        (active if place == "ci-1" else first).run(commands.replace("ci-1", active.name))
    first.run("systemctl restart haproxy keepalived")
    wait_until_whole(rig)
    give_address_to(rig, first)
    build(rig, "replaced")
    assert "is not preferred" in first.read("/var/lib/buildbot/master/twistd.log")
    assert (rig.active(), rig.results("history", "quick")) == (active, [SUCCESS])
