"""A failed backup destroys no earlier one, and one backup brings a lost site back."""

# guarantee: site-stays-redundant

from __future__ import annotations

import time

import pytest

from tests.support.scale import report

from .rig import OLD_POSTGRESQL, SUCCESS

pytestmark = pytest.mark.full

ALL = "cd /var/backups/holdfast-site; ls -A; cat */SHA256SUMS"
GOING_BACK = """
url=postgresql+psycopg2://ci:secret@localhost/buildbot
pg_restore --no-owner --dbname ${url/+psycopg2} /root/last/database.dump
mkdir /srv/back; cd /srv/back; tar -xf /root/last/master.tar
sed -i /holdfast_lines/d master.cfg
sed -i 's|sqlite:///state.sqlite|'$url'|' master.cfg
/opt/buildbot/bin/buildbot start --start_timeout=120 .
"""


@pytest.fixture(scope="module")
def rig(machines):
    machines.start_stock_master()
    machines.move_to_three_machines()
    return machines


def test_backups_are_private_and_a_failed_one_keeps_the_last(rig):
    machine = rig.machines[1]
    machine.run("cp site.conf /root; sed -i 's/^#backups_kept.*/backups_kept = 1/' site.conf")
    newest = machine.run("holdfast-site backup")
    assert machine.run("ls -d /var/backups/holdfast-site/*") == newest
    assert not machine.run("find /var/backups/holdfast-site -perm /077 -o ! -user root")
    before = machine.run(ALL)
    for one in rig.machines:
        one.run("systemctl stop patroni")
    assert machine.attempt("holdfast-site backup").returncode == 1
    assert machine.run(ALL) == before
    machine.run("cp /root/site.conf .")
    for one in rig.machines:
        one.run("holdfast-site up")
    rig.wait_for_yes()


def test_site_builds_again_on_three_new_machines(rig):
    rig.build("saved")
    first, second, _ = rig.machines
    second.run(
        "scp -rp $(holdfast-site backup) old:/root/backup; scp -rp /root/site old:/root/lost"
    )
    for machine in rig.machines:
        machine.destroy()
    rig.boot(*rig.machines)

    second.run("scp -rp old:/root/lost/* .; dpkg --install ./*.deb")
    assert "holdfast-site restore" in second.attempt("holdfast-site up --replace").stderr
    first.run("scp -rp old:/root/backup /root; dpkg --install /root/release/*.deb")
    first.run("cp -a /root/backup /root/damaged; truncate -s -1 /root/damaged/database.dump")
    assert "is damaged" in first.attempt("holdfast-site restore /root/damaged").stderr

    first.run("cp -a /root/backup /root/other; cd /root/other; echo >>master.tar")
    first.run("cd /root/other; sha256sum master.tar >SHA256SUMS")
    assert first.attempt("holdfast-site restore --no-copy /root/other").returncode == 2
    assert "from another backup" in first.attempt("holdfast-site restore /root/backup").stderr
    first.run("rm -r master")

    began = time.monotonic()
    rig.follow("Restoring a site")
    rig.add_other_machines()
    rig.build("restored")
    assert rig.results("history", "quick") == rig.results("saved", "quick") == [SUCCESS]
    report("site restore", f"builds again after {time.monotonic() - began:.0f} s")


def test_stock_master_runs_from_a_backup(rig):
    for machine in rig.machines:
        machine.run("systemctl disable --now buildbot@master")
    rig.machines[0].run("scp -rp $(holdfast-site backup) old:/root/last")
    rig.old.run(OLD_POSTGRESQL + GOING_BACK)
    rig.point_name_at(rig.old.address)
    rig.old.run("for one in /srv/w?; do /opt/buildbot/bin/buildbot-worker restart $one; done")
    rig.build("stock again")
    assert rig.results("restored", "quick") == [SUCCESS]
