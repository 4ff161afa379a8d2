"""``up``, ``found`` and ``restore`` can be repeated, and delete no data of a site."""

# guarantee: site-stays-redundant

from __future__ import annotations

import itertools
import shutil

import pytest

from holdfast_site import backup, database, deploy, founding, host, master, node, patroni, proxy, up
from holdfast_site.directory import SHIPPED
from holdfast_site.errors import Failure, InTheWay, Mistake
from tests.support.scale import scale

from .example import edited

STRIDE = scale(1, 17)
"""A command that sets a machine up is killed after each so many acts."""


@pytest.fixture
def saved(machine):
    """The backup of a site that is lost."""
    backup.take(machine.site)
    machine.lose_disk()
    shutil.rmtree(machine.path)
    return max((machine.root / "backups").iterdir())


def restore(machine, source, *, copies_database=True):
    founding.restore(machine.path, source, copies_database=copies_database)


def assert_refused(machine, command, kind, said):
    """Only the site's directory may have changed."""

    def state():
        return [machine.files(machine.root / one) for one in ("etc", "var")], set(machine.active)

    before = state()
    with pytest.raises(kind, match=said):
        command()
    assert state() == before


def assert_whole(machine):
    report = machine.report()
    assert not report.units_down
    assert not report.is_unfinished
    assert not report.deploy_waits
    assert (machine.master.role, machine.master.code) == ("standby", "old")
    machine.acts.clear()
    machine.up()
    assert not machine.acts


def test_up_only_installs_programs_until_the_site_is_founded(new):
    new.up()
    assert (new.root / "opt/buildbot/holdfast-site.installed").exists()
    assert not new.active
    new.found()
    assert_whole(new)


def test_found_does_not_wait_for_a_master_that_needs_the_other_machines(new, capsys):
    new.has_replica = False
    new.found()
    assert "it waits for the database" in capsys.readouterr().out
    assert deploy.PENDING.exists()


def test_second_runs_change_nothing(machine, capsys):
    assert_whole(machine)
    assert capsys.readouterr().out == "Nothing to change.\n"
    assert_refused(machine, machine.found, InTheWay, "founded already")


def test_dry_run_changes_nothing(machine, capsys):
    machine.edit({"own.py": "new"})
    machine.stop("haproxy")
    machine.up(dry_run=True)
    assert capsys.readouterr().out.startswith("Start haproxy\nDeploy own.py in ")
    assert not machine.acts


@pytest.mark.parametrize("name", ["found", "restore", "up"])
def test_killed_command_is_finished_by_the_next(machine, saved, name):
    restore(machine, saved)
    command = {"found": machine.found, "restore": lambda: restore(machine, saved), "up": machine.up}
    for acts in itertools.count(0, STRIDE):
        machine.lose_disk()
        if name != "up":
            (machine.path / "secrets/ci.credential").unlink()
        if not machine.is_killed(command[name], after=acts):
            break
        command["up" if machine.site.is_founded else name]()
        assert_whole(machine)
    assert acts > 50


@pytest.mark.parametrize("owner", [node, database])
def test_found_and_restore_refuse_a_machine_with_data(machine, saved, owner):
    machine.put(owner.DATA, {"rows": "precious"})
    machine.put(machine.path, {"site.conf": edited()})
    assert_refused(machine, machine.found, InTheWay, "has data in")
    assert_refused(machine, lambda: restore(machine, saved), InTheWay, "has data in")


def test_data_that_has_served_does_not_count_as_an_unfinished_attempt(machine):
    (machine.path / "secrets/ci.credential").unlink()
    assert_refused(machine, machine.found, InTheWay, "has data in")


def test_found_refuses_while_another_machine_has_a_node(new):
    new.other_nodes = ["10.0.0.3"]
    assert_refused(new, new.found, InTheWay, "a node runs on ci-3")


def test_found_refuses_a_wrong_history_and_a_database_with_tables(new):
    def found():
        founding.found(new.path, new.path / "history", [])

    new.put(new.path, {"history": "text"})
    assert_refused(new, found, Mistake, "neither an SQLite")
    new.put(new.path, {"history": "PGDMP", "site.conf": edited(database="postgresql://ci@db/ci")})
    assert_refused(new, found, InTheWay, "has Buildbot's tables")


def test_data_of_a_failed_found_never_serves_and_is_not_deleted_across_a_mount(new):
    new.edit({"own.py": "broken"})
    with pytest.raises(Failure, match="NameError"):
        new.found()
    new.mount(database.DATA / "archive")
    new.put(database.DATA, {"archive/log": "precious"})
    assert_refused(new, new.found, InTheWay, "is mounted")
    new.put(new.path, {"secrets/ci.credential": "of a site that was founded elsewhere"})
    assert_refused(new, new.up, InTheWay, "unfinished found or restore")


def test_restore_refuses_another_site_and_a_damaged_backup(machine, saved):
    machine.put(machine.path, {"secrets/seed": "another"})
    assert_refused(machine, lambda: restore(machine, saved), InTheWay, "another site")
    assert machine.files(machine.path) == {"secrets/seed": "another"}
    shutil.rmtree(machine.path)
    (saved / backup.DUMP).write_text("PGDMP, damaged")
    assert_refused(machine, lambda: restore(machine, saved), Failure, "is damaged")


def test_restore_keeps_edited_settings_and_mixes_no_two_backups(machine, saved):
    settings = edited(router_id=7)
    machine.put(machine.path, {"site.conf": settings})
    with pytest.raises(Mistake, match="would leave the database empty"):
        restore(machine, saved, copies_database=False)
    assert (machine.path / "site.conf").read_text() == settings
    (saved / backup.MASTER).write_text("another")
    (saved / "SHA256SUMS").write_text(host.run("sha256sum", backup.MASTER, cwd=saved))
    assert_refused(machine, lambda: restore(machine, saved), InTheWay, "from another backup")


def test_up_replaces_no_secret(machine):
    machine.put(machine.path, {"secrets/seed": "another"})
    assert_refused(machine, machine.up, InTheWay, "seed differs")


def test_up_founds_nothing_on_an_empty_machine(machine):
    machine.lose_disk()
    machine.has_primary = False
    assert_refused(machine, machine.up, Failure, "no other one is the primary")
    machine.has_cluster = False
    assert_refused(machine, machine.up, Failure, "cannot reach the site's cluster")


def test_up_replaces_a_node_only_if_it_is_dead_and_that_was_asked_for(machine):
    machine.lose_disk()
    machine.members = [{"node": "n1", "address": "ci-1:7480", "answers": True}]
    assert_refused(machine, lambda: machine.up(replace=True), InTheWay, "still answers")
    machine.members[0]["answers"] = False
    assert_refused(machine, machine.up, InTheWay, "--replace")
    machine.up(replace=True)
    assert any(one.startswith("holdfast members replace n1") for one in machine.acts)


@pytest.mark.parametrize("values", [{"address": "10.0.0.11/24"}, {"masters": "ci-2 ci-3"}])
def test_up_cuts_builds_only_if_that_was_asked_for(machine, monkeypatch, values):
    monkeypatch.setattr(proxy, "workers", lambda _port: [99])
    machine.put(
        machine.path, {"site.conf": edited(host.read(machine.path / "site.conf"), **values)}
    )
    assert_refused(machine, machine.up, InTheWay, "--cut-builds")
    machine.up(cut_builds=True)
    assert not machine.report().is_unfinished
    assert (master.UNIT in machine.active) == ("address" in values)


@pytest.mark.parametrize(
    ("own", "lag"),
    [
        ({}, patroni.LAG_BYTES),
        ({patroni.LAG: 5}, 5),
        ({"synchronous_mode": False}, None),
        ({"synchronous_mode": "quorum"}, None),
        ({"synchronous_mode_strict": False}, None),
    ],
)
def test_up_lifts_the_limit_of_the_lag_only_where_no_commit_can_be_lost(machine, own, lag):
    del machine.stored[patroni.LAG]
    machine.stored.update(own)
    machine.up()
    assert machine.stored.get(patroni.LAG) == lag
    assert f"{patroni.LAG}: {patroni.LAG_BYTES}\n" in (SHIPPED / "site/patroni.yml").read_text()


def test_up_fails_if_patroni_does_not_take_the_setting(machine):
    del machine.stored[patroni.LAG]
    machine.failing = lambda command: "edit-config" in command
    with pytest.raises(Failure, match="has not taken"):
        machine.up()
    assert up.UNFINISHED.exists()
