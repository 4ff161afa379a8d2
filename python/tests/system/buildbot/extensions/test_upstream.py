"""Buildbot's own integration tests pass with the plug-in in each master, and a real node.

They are only in Buildbot's source package, which is fetched from PyPI. No difference is accepted.
"""

# guarantee: site-policy-is-kept

from __future__ import annotations

import collections
import functools
import subprocess

import buildbot
import pytest

from tests.support.checkout import ROOT
from tests.support.scale import report, scale

from .layouts import SETTINGS, STOCK, SUPERVISED

PASSED_MIN = 120
SHARES = 8
"""On a loaded machine, all of them would exceed the time limit of one test."""


@pytest.fixture(scope="session")
def source(tmp_path_factory):
    """The unpacked package. As a fixture of the session, it is made outside the tests' network."""
    name, tools = f"buildbot-{buildbot.version}", ROOT / "target/python"
    archive = tools / "sources" / f"{name}.tar.gz"
    if not archive.exists():
        pip = [tools / "pip/bin/python", "-m", "pip", "--quiet", "--disable-pip-version-check"]
        options = ["--no-deps", "--no-binary=buildbot", f"--dest={archive.parent}"]
        subprocess.run([*pip, "download", *options, f"buildbot=={buildbot.version}"], check=True)
    folder = tmp_path_factory.mktemp("source")
    subprocess.run(["tar", "-xf", archive, f"{name}/buildbot/test"], cwd=folder, check=True)
    return str(folder / name)


@pytest.fixture(scope="module", params=scale([SUPERVISED, *SETTINGS], [SUPERVISED]))
def layout(request):
    return request.param


@pytest.fixture(scope="module")
def verdicts(source, trials, layout):
    """Returns the verdicts of one share of the tests, by their names."""
    tests = trials.ask(layout, source=source)

    def judge(test):
        if not trials.errors(layout, test):
            return "passed"
        trials.ask(STOCK, source=source)
        return "fails on stock" if trials.errors(layout, test, on_stock=True) else "differs"

    return functools.cache(lambda share: {test: judge(test) for test in tests[share::SHARES]})


@pytest.mark.parametrize("share", range(SHARES))
def test_each_test_that_passes_on_stock_passes(verdicts, share):
    assert [test for test, verdict in verdicts(share).items() if verdict == "differs"] == []


def test_nearly_all_of_them_count(verdicts, layout):
    counts = collections.Counter(one for nth in range(SHARES) for one in verdicts(nth).values())
    report(
        f"Buildbot's tests, {layout}",
        f"{counts['passed']} of {sum(counts.values())} passed; "
        f"{counts['fails on stock']} also fail on stock, or skip themselves",
    )
    assert counts["passed"] >= PASSED_MIN
