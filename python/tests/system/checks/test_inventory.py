"""The real scripts, cargo and pytest on a tiny workspace: a run passes only if all tests ran."""

from __future__ import annotations

import json
import re
import shutil
import sys

import pytest

from tests.support.checkout import ROOT


def crate(name: str, more: str = "") -> str:
    return f'package = {{ name = "holdfast-{name}", edition = "2024" }}\n{more}'


RUST = "#[test]\nfn small() {}\n"
PYTHON = "def test_small(): pass\n"
PLUGINS = 'pytest_plugins = ["tests.support.outcomes", "tests.support.selection"]\n'
FILES = {
    ".gitignore": "/target",
    ".config/full-size.toml": """
[left-out]
[parts.rest]
about = ""
tests = ["cluster ", "unit ", "sim ", "python tests/", "python tests/quick/"]
[parts.large]
about = ""
tests = ["cluster ", "python tests/quick/"]
having = "large"
""",
    "Cargo.toml": """
workspace = { resolver = "3", members = ["node", "machine", "cluster-tests", "sim", "fuzz"] }
profile.dist.inherits = "dev"
""",
    "node/Cargo.toml": crate("node", 'bin = [{ name = "holdfast", path = "src/main.rs" }]'),
    "node/src/main.rs": "fn main() {}\n" + RUST,
    "node/tests/it/main.rs": RUST,
    "machine/Cargo.toml": crate("machine"),
    "machine/src/lib.rs": "//! ```no_run\n//! panic!()\n//! ```\n" + RUST,
    "cluster-tests/Cargo.toml": crate(
        "cluster-tests",
        'features.system = []\ntest = [{ name = "cluster", path = "tests/main.rs" }]',
    ),
    "cluster-tests/tests/main.rs": '#[cfg(feature = "system")]\nmod system;\n' + RUST,
    "cluster-tests/tests/system/mod.rs": RUST + '#[test]\n#[ignore = "slow"]\nfn large() {}\n',
    "sim/Cargo.toml": crate("sim", "features.sim = []"),
    "sim/tests/sim.rs": RUST,
    "fuzz/Cargo.toml": crate("fuzz"),
    "fuzz/src/lib.rs": "",
    "python/pytest.ini": "",
    "python/tests/__init__.py": "",
    "python/tests/conftest.py": PLUGINS,
    "python/tests/quick/wire/test_wire.py": """
import pytest
@pytest.mark.parametrize("size", ["a b", "c", pytest.param("large", marks=pytest.mark.full)])
def test_sizes(size): pass
""",
    "python/tests/system/test_base.py": PYTHON,
    "python/tests/system/buildbot/test_buildbot.py": PYTHON,
    "python/tests/system/gc3/test_gc3.py": PYTHON,
    "python/tests/system/wheel/build.py": "",
    **{
        f"scripts/dev/{x}": "#!/bin/sh\n"
        for x in ("lib/packages", "old-binaries", "python-environment")
    },
}
REAL = [
    ".config/nextest.toml",
    *(f"python/tests/support/{x}.py" for x in ("outcomes", "selection", "scale")),
]


@pytest.fixture(autouse=True)
def _workspace(checkout):
    shutil.copytree(ROOT / "scripts", checkout.root / "scripts")
    checkout.write({**FILES, **{name: (ROOT / name).read_text() for name in REAL}})
    (checkout.root / "target/python").mkdir(parents=True)
    for name in ("base", "buildbot", "gc3"):
        (checkout.root / "target/python" / name).symlink_to(sys.prefix)
    del checkout.environment["HOLDFAST_RUN"]
    checkout.environment.update(PYTHON=sys.executable, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    checkout.run("cargo", "generate-lockfile", "--offline")


def test_each_test_that_did_not_run_is_named_and_fails_the_run(checkout):
    checkout.write(
        {
            "cluster-tests/tests/main.rs": RUST,
            "machine/tests/other.rs": RUST,
            "fuzz/src/lib.rs": RUST,
            "python/tests/system/test_lost.py": PYTHON,
            "fuzz/src/lost.rs": FILES["machine/src/lib.rs"].removesuffix(RUST),
            "python/tests/conftest.py": PLUGINS + "collect_ignore = ['system/test_lost.py']",
        }
    )
    hide = "--deselect tests/quick/wire/test_wire.py::test_sizes[c]"
    said = checkout.run("scripts/test", "--all", code=1, PYTEST_ADDOPTS=hide)
    assert re.findall("== failed: (.*)", said) == ["inventory"]
    assert set(re.findall("did not run: (.*)", said)) == {
        "cluster system::small",
        "doc fuzz/src/lost.rs",
        "python tests/quick/wire/test_wire.py::test_sizes[c]",
        "python tests/system/test_lost.py::test_small",
        "unit holdfast-fuzz small",
        "unit holdfast-machine::it other::small",
    }
    assert "FAILED: 10 passed, 0 failed, 0 skipped, 2 left out, 6 not run in" in said


def test_a_newcomer_gets_each_executable_without_another_build(checkout):
    checkout.write({"cluster-tests/tests/main.rs": f"mod quick {{\n{RUST}}}\nmod system;\n"})
    script = "target=target && . scripts/dev/lib/rust.bash && build && list_built_tests >built"
    checkout.run("bash", "-c", script)
    assert all(json.loads(one).get("fresh", True) for one in checkout.read("built").splitlines())
    said = checkout.checks("built-tests", "built", HOLDFAST_RUN=str(checkout.root / "run"))
    assert sorted(re.findall(r"test (\S+) \.\.\. ok", said)) == ["quick::small", *["small"] * 3]
    # The inventory knows them by these ids.
    assert {json.loads(one)["test"] for one in checkout.read("run/results").splitlines()} == {
        "cluster quick::small",
        "unit holdfast-machine small",
        "unit holdfast-node small",
        "unit holdfast-node::it small",
    }


def test_the_quick_tier_builds_each_executable_once_and_unit_tests_unoptimised(checkout):
    workspace = FILES["Cargo.toml"].replace('["node",', '["cli", "node",')
    checkout.write(
        {
            "Cargo.toml": workspace + "profile.dev.package.holdfast-machine.opt-level = 2\n",
            "cli/Cargo.toml": crate("cli"),
            "cli/src/main.rs": "fn main() {}\n",
            "machine/tests/it/main.rs": RUST,
        }
    )
    checkout.run("cargo", "generate-lockfile", "--offline")
    checkout.run("bash", "-c", ". scripts/dev/lib/rust.bash && list_quick_tests >built")
    built = [x for x in map(json.loads, checkout.read("built").splitlines()) if x.get("executable")]
    found = {x["executable"]: (x["target"]["name"], x["profile"]["opt_level"]) for x in built}
    unoptimised = ["cluster", "holdfast-cli", "holdfast_fuzz", "holdfast_machine", "it", "sim"]
    expected = [("it", "2"), *((name, "0") for name in [*unoptimised, "holdfast", "holdfast"])]
    assert sorted(found.values()) == sorted(expected)


def test_a_part_runs_its_own_tests_and_no_others(checkout):
    checkout.commit("Cargo.toml")
    said = checkout.run("scripts/dev/full-size", "large")
    assert "ok: 2 passed, 0 failed, 0 skipped in" in said
    assert "there is no part 'huge'" in checkout.run("scripts/dev/full-size", "huge", code=2)
