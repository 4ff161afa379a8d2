"""Each guarantee of the manual has a test, and each part of the full-size tests finds its tests."""

from __future__ import annotations

import json

import pytest

PARTS = """
left-out = { "cluster disks::storm" = "it is too slow" }
parts.disks = { about = "all disks", tests = ["cluster disks::"], commands = ["true"] }
parts.cuts = { about = "", tests = ["cluster disks::cut", "python test_a.py::test_a", "sim small"] }
"""
TESTS = "cluster-tests/tests/disks/mod.rs"
GUIDE = "# Guide\n## Guarantees\n### No loss\n## Examples\n### A backup\n"
PAGE = "docs/internals/tested-guarantees.md"


@pytest.fixture(autouse=True)
def _tree(checkout):
    checkout.write(
        {
            ".config/full-size.toml": PARTS,
            ".gitignore": "/target",
            "docs/guide.md": GUIDE,
            PAGE: "",
            TESTS: "// guarantee: no-loss\n#[test]\nfn cut() {}\n",
            "python/test_a.py": "def test_a(): pass",
            "sim/a.rs": "fn small() {}",
            "target/a.rs": "// guarantee: ignored\nfn small() {}",
        }
    )


def test_page_names_the_test_and_the_part_that_runs_it(checkout):
    assert "out of date" in checkout.checks("verify", code=1)
    checkout.checks("guarantees")
    row = f"| [no-loss](../guide.md#no-loss) | [disks/mod.rs](../../{TESTS}) | `cuts` |\n"
    assert checkout.read(PAGE).endswith(row)
    assert checkout.checks("verify") == ""


@pytest.mark.parametrize(
    ("file", "text", "message"),
    [
        ("a.py", "\n# guarantee: a-backup\n", "a.py:2: the guarantee 'a-backup' has no heading"),
        ("a.py", "# guarantee: a, b, c\n", "a.py:1: a test names at most 2"),
        ("docs/guarantees.md", "### One owner\n", "no test has the comment 'guarantee: one-owner'"),
        ("docs/guarantees.md", "### No loss\n", "more than one heading"),
        ("docs/guide.md", f"# No loss\n{GUIDE}", "more than one heading"),
        ("python/test_a.py", "def test_b(): pass", "nothing matches 'python test_a.py::test_a'"),
        ("sim/a.rs", "fn tiny() {}", "nothing matches 'sim small'"),
    ],
)
def test_mismatch_fails_the_check(checkout, file, text, message):
    checkout.write({file: text})
    assert message in checkout.checks("verify", code=1)


def test_part_leaves_out_the_tests_of_a_longer_prefix(checkout):
    assert checkout.checks("plan", "disks") == "run_cluster_tests\ntrue\n"
    plan = json.loads(checkout.read("run/plan"))
    assert [prefix for prefix, reason in plan.items() if not reason] == ["cluster disks::"]
    assert {"", "cluster disks::cut", "cluster disks::storm"} <= set(plan)
    assert "all disks" in checkout.checks("plan", "discs", code=2)
