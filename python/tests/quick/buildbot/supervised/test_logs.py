"""A master's lines reach the right log, also after another process has moved it."""

from __future__ import annotations

import shutil
from contextlib import closing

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
