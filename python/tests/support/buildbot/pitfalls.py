"""A ``master.cfg`` with each pitfall, and the warnings that it must get."""

from __future__ import annotations

import re

SITE = """
from buildbot.plugins import reporters, schedulers, steps, util, worker
from buildbot.worker import AbstractLatentWorker
from holdfast.buildbot import Holdfast, HoldfastLock, HoldfastOne

def lock(name):
    return [util.MasterLock(name).access('counting')]

TABLE = {'linux': lock('in-renderer')}

@util.renderer
def made(props):
    return [util.MasterLock(props['name']).access('counting')]

class Cloud(AbstractLatentWorker):
    pass

class Publish(steps.DirectoryUpload):
    locks = lock('of-class')

class Generate(steps.BuildStep):
    def run(self):
        self.build.addStepsAfterLastStep([steps.FileDownload('a', 'b')])

fine = [HoldfastLock('fine').access('counting'), util.WorkerLock('too').access('counting')]
factory = util.BuildFactory([
    steps.FileUpload('a', 'b', locks=lock('of-step')),
    steps.MultipleFileUpload(['a'], 'b', locks=util.renderer(lambda props: TABLE[props['os']])),
    steps.MasterShellCommand('true', locks=made),
    steps.StringDownload('text', 'b', locks=fine),
    steps.RpmBuild(specfile='a.spec', autoRelease=True),
    Publish('a', 'b'),
    Generate(),
])
c = BuildmasterConfig = {
    'db': {'db_url': 'postgresql://127.0.0.1:1/none'},
    'multiMaster': True,
    'mq': {'type': 'wamp'},
    'buildbotNetUsageData': None,
    'protocols': {'pb': {'port': 'tcp:0:interface=127.0.0.1'}},
    'workers': [worker.Worker('w', 's', locks=lock('of-worker'))]
        + [Cloud(f'cloud-{nth}', 's') for nth in range(11)],
    'builders': [util.BuilderConfig('b', 'w', factory=factory, locks=lock('of-builder'))],
    'schedulers': [
        schedulers.Try_Userpass(name='by-port', builderNames=['b'], port=1, userpass=[]),
        schedulers.Try_Jobdir(name='by-file', builderNames=['b'], jobdir='jobs'),
    ],
    'services': [
        Holdfast('127.0.0.1:1', database='shared', **SETTINGS),
        reporters.IRC('127.0.0.1', 'bot', []),
        HoldfastOne(reporters.IRC('127.0.0.1', 'bot', [], name='wrapped')),
    ],
}
"""
TRANSFERS = {"FileUpload", "MultipleFileUpload", "DirectoryUpload", "FileDownload"}
FOUND = {
    "master-lock": {"of-worker", "of-builder", "of-step", "of-class", "in-renderer", "made()"},
    "latent-worker": {f"cloud-{nth}" for nth in range(10)},
    "try": {"by-port"},
    "bot": {"IRC"},
    "master-files": {*TRANSFERS, "RpmBuild", "by-file"},
    "master-command": {"MasterShellCommand"},
}


def named(output):
    """The names in each warning, by its kind."""
    found = re.findall(r"Holdfast: .*?: (.*?)\. .* silence=\['(.*)'\]", output)
    return {kind: set(re.findall(r"(?:^|, )'(.*?)'", names)) for names, kind in found}
