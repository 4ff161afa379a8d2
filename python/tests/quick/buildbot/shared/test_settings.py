"""Combinations that cannot work are refused with their reason."""

from __future__ import annotations

import re
import warnings
from types import SimpleNamespace

import buildbot
import pytest
from buildbot.config import BuilderConfig
from buildbot.config.errors import ConfigErrors, capture_config_errors
from buildbot.config.master import MasterConfig
from buildbot.process.build import Build
from buildbot.process.factory import BuildFactory
from buildbot.reporters.irc import IRC
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.schedulers.triggerable import Triggerable
from buildbot.util.service import BuildbotService

import holdfast.buildbot
from holdfast.buildbot import Holdfast, HoldfastOne
from tests.support.checkout import ROOT


class Bot(BuildbotService):
    name = "bot"


def shared(**settings):
    return Holdfast("127.0.0.1:1", **{"database": "shared", **settings})


def load(**changes):
    site = {"multiMaster": True, "mq": {"type": "holdfast"}, "buildbotNetUsageData": None}
    site.update(db={"db_url": "postgresql://127.0.0.1:1/none"}, services=[shared()])
    return MasterConfig.loadFromDict({**site, **changes}, "master.cfg")


def test_good_settings_load_without_a_connection():
    load(services=[shared(build_grace=0), HoldfastOne(Bot())])
    load(services=[shared(build_grace=86_400, poll_limit=0.5)], mq={"type": "wamp"})
    load(services=[shared(credential="ci.pem", resume=["of another master"], silence=None)])
    load(services=[shared(everywhere=["bot"], repeatable=["make"]), Bot()])


def test_lines_of_the_guide_load():
    page = "docs/buildbot/shared-database.md"
    c = {"db": {"db_url": "postgresql://127.0.0.1:1/none"}, "buildbotNetUsageData": None}
    names = {"c": c, "reporters": SimpleNamespace(IRC=IRC), "util": holdfast.buildbot}
    for block in re.findall(r"```\w+\n(c\[.*?)```", (ROOT / page).read_text(), re.DOTALL):
        exec(block, names)
    assert MasterConfig.loadFromDict(c, page).services["Holdfast"].is_shared


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        (lambda: {"db": {"db_url": "sqlite:///state.sqlite"}}, "SQLite has no row locks"),
        (lambda: {"multiMaster": False}, "needs c['multiMaster'] = True"),
        (lambda: {"mq": {"type": "simple"}}, "needs messages between the masters"),
        (lambda: {"services": []}, "'holdfast'} needs util.Holdfast(…, database='shared')"),
        (lambda: {"services": [shared(database="separate")]}, "'holdfast'} needs util.Holdfast"),
        (lambda: {"services": [shared(database="separate", standby=True)]}, "needs SQLite. With"),
        (lambda: {"services": [shared(database="separate", standby=True)]}, "remove c['mq']"),
        (lambda: {"services": [shared(everywhere="bot")]}, "must be a list of names"),
        (lambda: {"services": [shared(everywhere=["Bot"]), Bot()]}, "are ['Holdfast', 'bot']"),
        (lambda: {"services": [shared(everywhere=["bot"]), HoldfastOne(Bot())]}, "on one master"),
        (lambda: {"services": [HoldfastOne(Bot())]}, "util.HoldfastOne('bot') needs"),
        (lambda: {"services": [shared(silence=["lock"])]}, "kinds of warnings are master-lock, "),
        (lambda: {"services": [shared(database="separate", resume=["b"])]}, "resume needs"),
        (
            lambda: {
                "services": [shared(resume=["typo"])],
                "builders": [BuilderConfig("b", workernames=["w"], factory=BuildFactory())],
            },
            "resume names 'typo', which is not in c['builders']",
        ),
    ],
)
def test_conflict_is_an_error(changes, reason):
    with pytest.raises(ConfigErrors) as raised:
        load(**changes())
    assert reason in str(raised.value)


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda: shared(database="Shared"), "must be 'separate' or 'shared', is 'Shared'"),
        (lambda: shared(database="postgresql://me:secret@db/ci"), "is a URL, which belongs"),
        (lambda: shared(build_grace=-1), "build_grace must be 0 to 86,400 s"),
        (lambda: shared(build_grace=86_401), "build_grace must be 0 to 86,400 s"),
        (lambda: shared(build_grace="120"), "build_grace must be 0 to 86,400 s"),
        (lambda: shared(resume="b"), "resume must be a list of names, is 'b'"),
        (lambda: shared(repeatable="make"), "repeatable must be a list of names or step"),
        (lambda: shared(silence=True), "silence must be a list of names, is True"),
        (lambda: shared(standby="no"), "standby must be True or False, is 'no'"),
        (lambda: shared(preferred="a"), "preferred is for standby=True with a database for each"),
        (lambda: shared(preferred=True, database="separate"), "preferred must be a string"),
        (lambda: Holdfast([]), "endpoints is empty"),
        *((lambda x=x: Holdfast(x), "is not 'host:port'") for x in (":1", "a", "a:b", "a:65536")),
        *((lambda x=x: Holdfast(x), "is not 'host:port'") for x in ("http://a:1", "::1:7480")),
        (lambda: shared(credential=7), "credential"),
        (lambda: shared(lease=True), "lease must be"),
        (lambda: shared(watchdog=-1), "watchdog must be 0 or more"),
        (lambda: shared(master_name="n" * 1025), "must have 1 to 1024 bytes"),
        (lambda: shared(repeatable=[7]), "repeatable must be a list of names or step"),
        (lambda: shared(poll_limit=0), "poll_limit must be None or seconds above 0"),
        (lambda: HoldfastOne(AnyBranchScheduler("s", builderNames=[])), "already run on one"),
    ],
)
def test_bad_argument_is_an_error(make, reason):
    with capture_config_errors() as errors:
        make()
    [error] = errors.errors
    assert reason in error


def test_later_buildbot_without_a_needed_part_is_refused(monkeypatch):
    monkeypatch.delattr(Triggerable, "_buildset_complete_cb")
    with pytest.raises(ConfigErrors, match=r"\d: Triggerable\._buildset_complete_cb\."):
        load()
    load(services=[shared(database="separate", share=[])], mq={"type": "simple"})


@pytest.mark.parametrize(
    ("module", "function", "is_refused"),
    [
        ("buildbot.process.build", lambda self, results, reason: (self, results, reason), True),
        ("site", lambda _self, _reason: None, True),
        ("site", lambda _self, _why, _results, _more: None, True),
        ("site", lambda _self, _why, _results: None, False),
        ("site", lambda _self, **_kwargs: None, False),
    ],
)
def test_replaced_function_with_other_parameters_is_refused(
    monkeypatch, module, function, is_refused
):
    function.__module__ = module
    monkeypatch.setattr(Build, "stopBuild", function)
    if is_refused:
        with pytest.raises(ConfigErrors, match=r"Build.stopBuild takes .*not \(reason, results\)"):
            load()
    else:
        load()


@pytest.mark.parametrize(("version", "count"), [("4.4.0rc1", 0), ("4.4.1", 1), ("4.10.dev3", 1)])
def test_untested_buildbot_loads_with_a_warning(monkeypatch, version, count):
    monkeypatch.setattr(buildbot, "version", version)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        load()
    assert sum(f"this is Buildbot {version}" in str(one.message) for one in caught) == count
