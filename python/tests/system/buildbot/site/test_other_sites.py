"""Sites that differ from the page's example. Each test has its own machines."""

# guarantee: site-stays-redundant

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.scale import report

from . import page
from .rig import OLD_POSTGRESQL, SUCCESS, running

pytestmark = pytest.mark.full

OWN_DATABASE = """
sed -i 's/^address.*/address = none/; s/^#masters.*/masters = ci-1 ci-2/
  s|^#database.*|database = postgresql://ci@10.0.0.3/buildbot|' site.conf
"""
SERVER = """
cd /etc/postgresql/*/main
echo "listen_addresses = '*'" >>postgresql.conf
echo 'host all all samenet scram-sha-256' >>pg_hba.conf
systemctl restart postgresql
"""


def test_debian_13_with_other_host_names(tmp_path):
    with running(tmp_path, ["alpha", "beta", "gamma"], "trixie") as rig:
        move_and_fail_over(rig)
    report("site set-up, Debian 13", "builds, also after a power cut")


def move_and_fail_over(rig):
    rig.start_stock_master()
    rig.move_to_three_machines()
    rig.build("moved")
    assert rig.results("history", "quick") == [SUCCESS]
    for machine in rig.machines:
        assert machine.run("holdfast-site up") == "Nothing to change.\n"
    rig.primary().power_off()
    rig.primary()
    rig.active()
    rig.build("after")


def test_new_site_on_two_machines_with_its_own_database_and_no_address(tmp_path):
    with running(tmp_path) as rig:
        found_on_own_database(rig)
    report("site set-up, two machines", "builds, also after a power cut")


def found_on_own_database(rig):
    first, second, third = rig.machines
    third.run(SERVER + OLD_POSTGRESQL)
    rig.begin(OWN_DATABASE)
    first.run("echo '*:*:*:*:secret' >secrets/pgpass; holdfast-site up")
    create = "/opt/buildbot/bin/buildbot create-master /root/site/master; cat >master/master.cfg"
    first.run(create, Path(__file__).with_name("stock.cfg").read_text())
    first.run("holdfast-site found --no-copy")
    # The second machine's proxy stands for the load balancer.
    rig.point_name_at(second.address)
    for block in page.blocks("5. The other machines")[:2]:
        rig.type(*block)
    rig.start_workers()
    rig.wait_for_yes()
    rig.build("new")
    assert rig.active() is first
    first.power_off()
    assert rig.active() is second
    rig.build("after")
