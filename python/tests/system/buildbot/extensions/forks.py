"""A program that runs each test of Trial in a fork, because the plug-in patches classes for good.

Its arguments are a layout and a node. It answers each line of JSON with one line:

- ``{"source": FOLDER}``: the names of the tests in Buildbot's unpacked source package.
- ``{"test": NAME, "folder": PATH, "url": DATABASE}``: the test's errors. ``PATH/log`` has its log.
"""

# ruff: noqa: E402
from __future__ import annotations

from twisted.internet import pollreactor

# Forks would share the set of epoll.
pollreactor.install()

import faulthandler
import functools
import gc
import importlib
import json
import os
import sys
import warnings
from pathlib import Path

import buildbot.test
from buildbot.data.connector import DataConnector
from buildbot.plugins import db as plugins
from buildbot.test.util.integration import RunFakeMasterTestCase, RunMasterBase
from twisted.python import log
from twisted.trial import reporter, runner

from tests.support.scale import HANG

from . import harness, layouts

NEEDS_A_SERVER = {"test_integration_secrets_with_vault_hvac"}


def find(source):
    """Returns the tests that start a master. Buildbot's code stays that of the installed wheel."""
    root = Path(source, "buildbot/test")
    buildbot.test.__path__.append(str(root))
    names = set()
    for path in root.glob("integration/**/test_*.py"):
        if path.stem not in NEEDS_A_SERVER and "test.util.integration" in path.read_text():
            parts = path.relative_to(source).with_suffix("").parts
            suite = runner.TestLoader().loadModule(importlib.import_module(".".join(parts)))
            tests = runner._iterateTests(suite)
            names |= {
                x.id() for x in tests if isinstance(x, (RunMasterBase, RunFakeMasterTestCase))
            }
    return sorted(names)


def warm_up(layout):
    """Does once what would take most of the time of each test."""
    plugins.entry_points = functools.cache(plugins.entry_points)
    plugins.distributions = list(plugins.distributions()).copy
    plugins.get_plugins("www", None, load_now=True)
    for name in (*DataConnector.submodules, "sqlalchemy.dialects.sqlite", "sqlite3"):
        importlib.import_module(name)
    if layout != layouts.STOCK:
        from holdfast.buildbot.adapter import guards

        importlib.import_module("holdfast.buildbot.supervised.configuration")
        importlib.import_module("holdfast.buildbot.shared.layout")
        guards.complaint(~guards.Use.NEVER)


def run_in_a_fork(layout, node, test, folder, url):
    module, kind, method = test.rsplit(".", 2)
    case = getattr(importlib.import_module(module), kind)(method)
    result = Path(folder, "errors")
    gc.freeze()
    if not (pid := os.fork()):
        try:
            _move_into(folder)
            result.write_text(json.dumps(_run(case, layouts.Layout(layout, node, url))))
        except BaseException:
            log.err()
        os._exit(0)
    os.waitpid(pid, 0)
    return json.loads(result.read_text()) if result.exists() else ["it has hung or exited"]


def _move_into(folder):
    os.chdir(folder)
    output = os.open("log", os.O_WRONLY | os.O_CREAT)
    for standard in (1, 2):
        os.dup2(output, standard)
    log.startLogging(sys.stderr, setStdout=False)
    faulthandler.dump_traceback_later(4 * HANG, exit=True)


def _run(case, layout):
    harness.install(layout)
    case.layout, case.timeout = layout, 2 * HANG
    # Unlike Buildbot's own runs, these have newer libraries, which deprecate some of its calls.
    warnings.simplefilter("ignore")
    case.run(result := reporter.TestResult())
    errors = [why.getTraceback() for _, why in result.failures + result.errors]
    errors += [f"it was skipped: {why}" for _, why in result.skips]
    return errors or ([] if layout.has_worked else ["the plug-in was not at work"])


def serve(layout, node):
    warnings.simplefilter("ignore")
    warm_up(layout)
    for request in map(json.loads, sys.stdin):
        answer = find(**request) if "source" in request else run_in_a_fork(layout, node, **request)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    serve(*sys.argv[1:])
