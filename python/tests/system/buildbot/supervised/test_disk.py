"""A disk that is nearly full costs only the node, and a full one loses no accepted change."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess

import pytest

from tests.support.cluster import wait_until

from .rig import Hooks


@pytest.mark.full
def test_site_on_a_disk_that_fills_up(new_rig):
    with new_rig() as rig:
        disk = rig.path / "disk"
        disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=700m", "tmpfs", disk], check=True)
        rig.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        rig.callback(rig.kill_all)
        rig.directory = shutil.move(rig.directory, disk / "master")

        def leave_free(size):
            (disk / "filler").unlink(missing_ok=True)
            with (disk / "filler").open("wb", buffering=0) as filler, contextlib.suppress(OSError):
                while (more := shutil.disk_usage(disk).free - size) > 0:
                    filler.write(bytes(min(more, 1 << 20)))

        leave_free(0)
        assert "No space left on device" in rig.run("start", code=1)
        rig.wait_gone()
        (disk / "filler").unlink()
        rig.run("start")
        rig.start_workers("w")

        with Hooks(rig) as hooks:
            leave_free(100 << 20)
            rig.wait_warning("the site runs without its node")
            wait_until(lambda: not (rig.directory / ".holdfast/node").exists(), "its space is free")
            leave_free(100 << 20)
            killed = rig.active()
            os.kill(killed, signal.SIGKILL)
            rig.active(but=killed)
            hooks.wait_for_next()
        rig.assert_scheduled_once(hooks.accepted)

        rig.wait_healthy()
        with Hooks(rig) as hooks:
            leave_free(0)
            rig.wait_warning("the disk is full")
            wait_until(lambda: len(hooks.accepted) + 8 < hooks.sent, "hooks wait for the disk")
            (disk / "filler").unlink()
            hooks.wait_for_next()
        rig.assert_scheduled_once(hooks.accepted)
        wait_until(lambda: rig.status()["warnings"] == [], rig.status)
        rig.wait_healthy()
