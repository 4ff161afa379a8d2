"""What a dead master has left running is waited for, and a copy of its database removes nothing."""

from __future__ import annotations

import json
import signal

import pytest

from holdfast.buildbot.shared.standby import configuration
from tests.system.buildbot.shared.farm import CANCELLED, RETRY, SUCCESS


@pytest.fixture(scope="module")
def rig(new_rig):
    with new_rig() as rig:
        rig.open()
        yield rig
        rig.check(repeats=2)


def edit_rows(rig, kind, prefix, **fields):
    for name, row in rig.rows(kind).items():
        if name.startswith(prefix) and isinstance(row, dict):
            update = "UPDATE object_state SET value_json = :new WHERE value_json = :old"
            rig.sql(update, new=json.dumps({**row, **fields}), old=json.dumps(row))


def test_reconfiguration_cannot_change_the_setting_and_shows_other_changes(rig):
    active, standby = rig.pair()
    for plugin in (None, {**rig.plugin, "standby": False}):
        standby.write_config(plugin=plugin)
        standby.forget_log()
        standby.signal(signal.SIGHUP)
        standby.wait_log("aborted without making any changes")
        standby.wait_log("restart the master")
    standby.reconfigure(plugin=rig.plugin, blocks_s=0.01)
    rig.wait_shown("the configurations differ between")
    rig.wait_shown("differs from the active master's in the service 'own'")
    assert not rig.workers_of(standby)

    def digests():
        return {rig.status(host)["configuration"] for host in rig.hosts}

    # Release 0.4.0 reports digests of another kind, and has no such row.
    standby.ask(f"import {configuration.__name__} as c; c.VERSION -= 1")
    rig.wait(lambda: digests() == {None}, "masters with different digests report none")
    assert not rig.status(standby)["held"]
    standby.ask(f"import {configuration.__name__} as c; c.VERSION += 1")
    active.reconfigure(blocks_s=0.01)
    rig.wait(lambda: None not in (found := digests()) and len(found) == 1, "both are the same")
    rig.wait(lambda: not rig.status(standby)["held"], "no difference is named")


@pytest.mark.full
def test_staging_leaves_the_container_of_production_alone(rig, new_rig):
    active, standby = rig.pair()
    standby.stop()
    staging = new_rig()
    with rig.building("boxed", "production"), staging.on_a_copy(standby, twin=active):
        [container] = rig.docker.names()
        (staging.path / container).symlink_to(rig.path / container)
        edit_rows(staging, "members", "", build_grace_s=0)
        staging.sql("UPDATE workers SET paused = 1")
        staging.start(staging.hosts[0])
        staging.hosts[0].wait_log("its removal is not confirmed")
        assert staging.docker.names() == [container]
        (staging.path / container).unlink()
    rig.wait_results("production", SUCCESS)


def test_local_command_keeps_its_lock_for_the_grace_also_through_a_restart_of_the_heir(rig):
    old, heir = rig.pair()
    rig.sql("UPDATE workers SET paused = 1 WHERE name = 'one'")
    with rig.building("local-locked", "survivor"):
        old.kill()
        assert rig.build("quick", "unrelated") is heir
        assert heir.ask("return master.workers.workers['one'].isPaused()")
        heir.kill()
        rig.start(heir)
        rig.wait_active(heir)
        rig.wait_for_lock("impatient")
        # Buildbot cannot stop a step that was woken in vain.
        heir.ask("[one._tryWakeUp() for one in master.botmaster if hasattr(one, 'waiting')]")
        heir.control(f"builds/{rig.builds('impatient')[0][0]}", "stop")
        rig.wait_results("impatient", CANCELLED)
        rig.wait_for_lock("patient")
        assert rig.results("survivor") == [RETRY]
        rig.wait_shown("the lock 'db' stays taken")
    rig.front.spawn(["flock", rig.path / "inside-db", "true"]).wait()
    edit_rows(rig, "role", "leftover/", until=0)
    rig.wait_results("survivor", RETRY, SUCCESS)
    rig.wait_results("patient", SUCCESS)
