"""A master's lines reach the right log, also after another process has moved it."""

from __future__ import annotations

import fcntl
import os
import shutil
from contextlib import ExitStack, closing

import pytest
from twisted import logger
from twisted.application.service import Application
from twisted.python import log as legacy
from twisted.python.logfile import LogFile

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.supervised import logs
from holdfast.buildbot.supervisor import directory

from ..edges import nothing

pytestmark = pytest.mark.usefixtures("clock", "supervisor")


@pytest.mark.parametrize("kind", [logger.ILogObserver, legacy.ILogObserver, None])
def test_only_the_master_in_charge_writes_to_the_log_of_the_site(kind):
    application, events = Application("master"), []
    if kind:
        application.setComponent(kind, events.append)
    logs.route(application, iter([True, False]).__next__, nothing, is_foreground=False)
    for line in ("in charge", "standing by"):
        logger.Logger(observer=application.getComponent(logger.ILogObserver)).info(line)
    own = "".join(map(legacy.textFromEventDict, events)) if kind else directory.LOG.read_text()
    assert own.strip().endswith("in charge")
    assert directory.STANDBY_LOG.read_text().endswith("standing by\n")


def test_log_outlasts_a_deploy_that_replaces_its_folder(tmp_path):
    logs.share(Patches())
    (folder := tmp_path / "logs").mkdir()
    with closing(LogFile("log", folder)) as log:
        shutil.rmtree(folder)
        log.write("lost")
        folder.mkdir()
        log.write("kept")
    assert (folder / "log").read_text() == "kept"


def test_log_opens_while_other_masters_rename_it(tmp_path, monkeypatch):
    def then_rename(call):
        def racing(path, *arguments):
            result = call(path, *arguments)
            if path == log.path:
                os.rename(path, f"{path}.1")
                if call is create:
                    os.close(create(path, os.O_CREAT, 0o600))
            return result

        return racing

    logs.share(Patches())
    with closing(LogFile("log", tmp_path, defaultMode=0o660)) as log:
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", then_rename(create := os.open))
            patch.setattr(os, "stat", then_rename(os.stat))
            log.reopen()
        log.write("kept")
    assert {one.name: one.read_text() for one in tmp_path.iterdir()} == {"log": "kept", "log.1": ""}
    assert (tmp_path / "log").stat().st_mode & 0o777 == 0o660


def test_lock_of_a_rotated_log_gives_no_turn_to_rotate_the_next_one(tmp_path, monkeypatch):
    def lock_late(file, how):
        path.rename("log.1")
        path.write_text("second ")
        lock(others.enter_context(path.open()), how)
        lock(file, how)

    logs.share(Patches())
    path, lock = tmp_path / "log", fcntl.flock
    monkeypatch.setattr(fcntl, "flock", lock_late)
    with ExitStack() as others, closing(LogFile("log", tmp_path, rotateLength=1)) as log:
        log.write("first")
        log.write("third")
    assert path.read_text() == "second third"
