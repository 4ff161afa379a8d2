"""Releases that rename things, or meet a silent instance. ``rules`` has the decisions."""

# guarantee: lossless-clean-stop, custom-code-runs-unchanged

from __future__ import annotations

import os
import signal
import time

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import bound, report

from .rig import RETRY, SUCCESS

RENAMING = """
from buildbot.plugins import reporters
from twisted.internet import defer

class Mail(reporters.MailNotifier):
    def sendMessage(self, reports):
        build = reports[0]['builds'][0]
        if os.path.exists(f'../hang-{{os.getpid()}}'):
            os.unlink(f'../hang-{{os.getpid()}}')
            return defer.Deferred()
        with open('../mails', 'a') as mails:
            print(build['builder']['name'], build['number'], file=mails)

generator = reporters.BuildStatusGenerator(mode='all', builders=['quick', 'long', {builder!r}])
site['services'] = [Mail('ci@example.org', generators=[generator])]
site['schedulers'][0] = schedulers.SingleBranchScheduler(
    name={scheduler!r}, branch='quick', builderNames=['quick'])
"""
LATENT = """
import subprocess, sys
from buildbot.worker.latent import AbstractLatentWorker
from tests.system.buildbot.shared.farm import WORKER

class Instance(AbstractLatentWorker):
    def start_instance(self, build):
        os.makedirs(home := f'../{self.name}', exist_ok=True)
        if os.path.exists(f'{home}.mute'):
            os.unlink(f'{home}.mute')
            command = ['sleep', '3600']
        else:
            port = site['protocols']['pb']['port'].split(':')[1]
            command = [sys.executable, '-c', WORKER, self.name, port, '.']
        self.process = subprocess.Popen(command, cwd=home)
        return True

    def stop_instance(self, fast=False):
        self.process.kill(), self.process.wait()

for name in ('silent', 'sound'):
    site['workers'].append(Instance(name, 'secret', build_wait_timeout=0))
    builder(name, name, steps.ShellCommand(command='true'))
"""


def test_renamed_reporter_and_scheduler_act_once_also_after_a_death(new_rig):
    def build(revision):
        rig.hook(revision=revision)
        rig.assert_scheduled_once([revision], is_built=False)
        wait_until(lambda: f"quick {revision}" in rig.log("../mails"), "it is reported")

    with new_rig(config=RENAMING.format(builder="a", scheduler="old")) as rig:
        rig.run("start")
        rig.start_workers("w", "w2")
        first = rig.active()
        rig.begin_long_build()
        rig.configure(RENAMING.format(builder="b", scheduler="old"))
        rig.run("restart")
        rig.configure(RENAMING.format(builder="b", scheduler="new"))
        assert "queued" in rig.run("restart")
        wait_until(lambda: rig.status()["verdict"] == "healthy", rig.status)
        rig.run("status", "--strict", code=1)
        build("1")
        (hang := rig.path / f"hang-{first}").touch()
        (rig.path / "go").touch()
        wait_until(lambda: not hang.exists(), "the old master reports")
        os.kill(first, signal.SIGKILL)
        rig.wait_healthy()
        build("2")
        wait_until(lambda: "long 1" in rig.log("../mails"), "the dead master's build is reported")
        rig.run("stop")
        assert sorted(rig.log("../mails").splitlines()) == ["long 1", "quick 1", "quick 2"]


@pytest.mark.full
def test_instance_that_never_logs_in_holds_up_neither_the_others_nor_a_restart(new_rig):
    shorter = "from holdfast.buildbot.shared.standby import logins; logins.LIMIT_S = 60"
    with new_rig(config=LATENT + shorter) as rig:
        (rig.path / "silent.mute").touch()
        rig.run("start")
        rig.hook("silent")
        (instance,) = wait_until(lambda: rig.processes(rig.path / "silent"), "it starts")
        old = rig.active()
        os.kill(old, signal.SIGUSR1)
        rig.wait_warning("'silent'")
        began = time.monotonic()
        rig.hook("sound")
        rig.wait_results("sound", [SUCCESS])
        seconds = time.monotonic() - began
        rig.run("restart", "--wait")
        rig.wait_results("silent", [RETRY, SUCCESS])
        assert instance not in rig.processes(rig.path)
        report("beside a silent instance", f"another one has built after {seconds:.0f} s")
        assert seconds < bound(30)
