"""A grown master moves in few commands, and each can be repeated. The tests share the site."""

# guarantee: site-stays-redundant

from __future__ import annotations

import ssl

import pytest

from tests.support.scale import report

from . import page
from .machines import Machine, wait
from .rig import ADDRESS, SUCCESS

pytestmark = pytest.mark.full

OLD_DATA = (
    "cd /; runuser -u postgres -- pg_dump --data-only buildbot | grep -v restrict | sha256sum"
)
PROCESSES = "systemctl show -p MainPID holdfast patroni keepalived buildbot@master; pgrep haproxy"
FILES = "find /etc /opt /root/site -type f ! -name '*.pyc' -printf '%p %T@\\n' | sort | sha256sum"


@pytest.fixture(scope="module")
def rig(machines):
    machines.start_stock_master(is_grown=True)
    for machine in machines.machines:
        # As Debian's installer leaves it.
        machine.run(f"rm -r /opt/*; echo 127.0.1.1 {machine} >>/etc/hosts")
    machines.begin()
    machines.follow("3. The workers")
    machines.stop_stock_master()
    before = machines.old.run(OLD_DATA)
    machines.copy_history()
    machines.add_other_machines()
    assert machines.old.run(OLD_DATA) == before
    return machines


def test_site_builds_after_few_commands_and_keeps_its_history_and_its_logins(rig):
    rig.build("moved")
    assert rig.results("history", "quick") == [SUCCESS]
    curl = "curl -fsL --cacert certificate.pem --digest -u ann:secret -c /tmp/cookies"
    for _ in range(10):
        assert '"username": "ann"' in rig.old.run(f"{curl} https://buildbot.example.org/auth/login")
    edits = 1
    report("site set-up, from PostgreSQL with HTTPS", f"{len(rig.typed) + edits} commands")
    assert len(rig.typed) + edits <= 15


def test_second_runs_change_nothing_and_cut_no_build(rig):
    with rig.long_build("again"):
        for machine in rig.machines:
            before = machine.run(f"{PROCESSES}; {FILES}")
            assert machine.run("holdfast-site up") == "Nothing to change.\n"
            assert machine.run("holdfast-site up --replace") == "Nothing to change.\n"
            for command in ("secrets", "found --no-copy", "restore /var/backups/*/*Z-*"):
                assert machine.attempt(f"holdfast-site {command}").returncode == 9
            assert machine.run(f"{PROCESSES}; {FILES}") == before
    assert rig.results("again", "long") == [SUCCESS]


def test_renewed_certificate_is_served_by_the_same_process(rig):
    machine = rig.addressee()
    with rig.long_build("renewed"):
        before = machine.run(PROCESSES)
        for days, code in ((3, 1), (90, 0)):
            rig.make_certificate(machine, days)
            machine.run("holdfast-site up")
            assert ssl.get_server_certificate((ADDRESS, 443)) == machine.run("cat certificate.pem")
            assert rig.check()[0] == code
        assert machine.run(PROCESSES) == before
    assert rig.results("renewed", "long") == [SUCCESS]


def test_new_address_is_refused_while_it_would_cut_builds(rig):
    machine = rig.addressee()
    before = machine.run(FILES.replace(" /root/site", ""))
    machine.run("sed -i 's|10.0.0.10/|10.0.0.11/|' site.conf")
    refused, plan = machine.attempt("holdfast-site up"), machine.run("holdfast-site up --dry-run")
    answer = rig.check()
    machine.run("sed -i 's|10.0.0.11/|10.0.0.10/|' site.conf")
    assert (refused.returncode, "--cut-builds" in refused.stderr) == (9, True)
    assert "Reload keepalived (cuts running builds)" in plan
    assert "site.conf differs" in answer[1]
    assert machine.run(FILES.replace(" /root/site", "")) == before


def test_broken_configuration_fails_up_the_reload_and_the_check(rig):
    machine, live = rig.active(), "/var/lib/buildbot/master"
    before = machine.run(PROCESSES)
    machine.run("echo no-such-package >requirements.txt")
    assert "no-such-package" in machine.attempt("holdfast-site up").stderr
    machine.run("rm requirements.txt; touch master/added")
    machine.run("cp master/master.cfg /root/good; echo broken >>master/master.cfg")
    assert "NameError" in machine.attempt("holdfast-site up").stderr
    machine.run(f"cmp /root/good {live}/master.cfg; test ! -e {live}/added")
    assert machine.run(PROCESSES) == before
    assert "not yet as the settings say" in rig.check()[1]
    machine.run(f"echo broken >>{live}/master.cfg")
    assert machine.attempt("systemctl reload buildbot@master").returncode == 1
    rig.build("broken")
    machine.run(
        f"cp /root/good master/master.cfg; cp /root/good {live}/master.cfg; rm master/added"
    )
    machine.run("holdfast-site up; systemctl reload buildbot@master")
    rig.wait_for_yes()


def test_up_installs_changed_files_and_keeps_those_of_the_master(rig):
    machine = next(one for one in rig.machines if one is not rig.active())
    live = "/var/lib/buildbot/master"
    machine.run("mkdir master/lib; echo 1 | tee master/lib/{gone,own,new}; holdfast-site up")
    machine.run(f"echo own >{live}/lib/own; rm master/lib/gone; echo 2 >master/lib/new")
    machine.run("holdfast-site up")
    assert machine.run(f"cd {live}/lib; grep . *") == "new:2\nown:own\n"
    machine.run(f"mount --bind {live}/lib {live}/lib; rm -r master/lib; holdfast-site up")
    assert machine.run(f"umount {live}/lib; ls {live}/lib") == "new\nown\n"


def test_master_that_passes_the_check_and_cannot_start_fails_up(rig):
    machine = next(one for one in rig.machines if one is not rig.active())
    machine.run("cp master/master.cfg /root/good; sed -i 's/print(/int(/' master/master.cfg")
    machine.run("""echo "everywhere = ['own']; namespace = 'x'" >master/holdfast.cfg""")
    failed = machine.attempt("holdfast-site up")
    assert (failed.returncode, "ValueError" in failed.stderr) == (1, True), failed
    assert "namespace in holdfast.cfg is ignored" in failed.stderr
    assert f"the master on {machine} has not finished its deploy" in rig.check()[1]
    machine.run("cp /root/good master/master.cfg; rm master/holdfast.cfg; holdfast-site up")
    rig.wait_for_yes()


def test_keepalived_returns_and_slots_are_bounded(rig):
    spare = next(one for one in rig.machines if one is not rig.addressee())
    spare.run("systemctl kill --signal=KILL keepalived")
    wait(lambda: spare.run("systemctl show --value -p NRestarts keepalived") == "1\n", "a restart")
    assert rig.sql("SHOW max_slot_wal_keep_size") == [("4GB",)]
    rig.wait_for_yes()


def test_machine_that_leaves_the_masters_stops_its_master_and_its_proxy(rig):
    machine = next(one for one in rig.machines if one not in (rig.active(), rig.addressee()))
    others = " ".join(one.name for one in rig.machines if one is not machine)
    machine.run(f"cp site.conf /root; sed -i 's/^#masters.*/masters = {others}/' site.conf")
    machine.run("holdfast-site up")
    assert machine.attempt("systemctl is-active buildbot@master haproxy keepalived").returncode
    assert machine.run("holdfast-site up") == "Nothing to change.\n"
    machine.run("cp /root/site.conf .; holdfast-site up")
    rig.wait_for_yes()


def test_machine_is_replaced_at_a_new_address_by_runs_that_are_interrupted(rig):
    *others, lost = rig.machines
    lost.destroy()
    lost.move_to(4)
    rig.boot(lost)
    for machine in others:
        machine.run("sed -i s/10.0.0.3/10.0.0.4/ site.conf; holdfast-site up --cut-builds")
    others[0].run("rsync -a --delete /root/site 10.0.0.4:")
    lost.run("dpkg --install ./*.deb")
    refused = lost.attempt("holdfast-site up")
    assert (refused.returncode, "--replace" in refused.stderr) == (9, True)
    seconds = 0.5
    while lost.attempt(f"timeout --signal=KILL {seconds} holdfast-site up --replace").returncode:
        seconds *= 1.3
        assert seconds < 200, lost.run("holdfast-site up --replace")
    rig.wait_for_yes()
    rig.build("replaced")


def test_fourth_machine_is_added(rig, tmp_path, request):
    [(_, commands)] = page.blocks("Adding a machine")
    first, *others = rig.machines
    fourth = Machine("ci-4", 5, first.image, tmp_path)
    request.addfinalizer(fourth.power_off)
    rig.boot(fourth)
    first.run(f"sed -i '/^ci-3/a ci-4 = {fourth.address}' site.conf")
    for machine in (*others, fourth):
        first.run(f"rsync -a --delete /root/site {machine.address}:")
    for machine in rig.machines:
        machine.run("holdfast-site up --cut-builds")
    fourth.run(commands)
    rig.machines.append(fourth)
    rig.wait_for_yes()
    rig.primary().power_off()
    rig.primary()
    wait(lambda: rig.hook("grown"), "a hook is accepted")
    wait(lambda: SUCCESS in rig.results("grown", "quick"), "it is built")
