"""Each guarantee of the manual has a test, and each part of the full-size tests finds its tests."""

from __future__ import annotations

import pytest

PARTS = """
left-out = { "cluster disks::tests::storm" = "it is too slow" }
parts.disks = { about = "all disks", tests = ["cluster disks::"], commands = ["true"] }
parts.cuts = { about = "", tests = ["cluster disks::cut", "python tests/test_a.py::test_a"] }
"""
TESTS = "cluster-tests/tests/disks/mod.rs"
SOURCE = """// guarantee: no-loss
#[test]
fn cut() {}

pub(crate) mod tests {
    #[tokio::test(flavor = "multi_thread")]
    #[expect(
        clippy::too_many_lines,
    )]
    // A comment.
    async fn storm() {}
}
"""
MAIN = "cluster-tests/tests/main.rs"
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
            "cluster-tests/Cargo.toml": 'package.name = "holdfast-cluster-tests"',
            MAIN: "mod disks;",
            TESTS: SOURCE,
            "python/tests/test_a.py": "def test_a(): '''\ndef test_in_a_string(): pass'''",
            "target/a.rs": "// guarantee: ignored\n#[test]\nfn small() {}",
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
        ("python/tests/test_a.py", "def test_b(): pass", "nothing matches 'python tests/test_a"),
        ("python/tests/test_b.py", "def test_b(): pass", "no part has 'python tests/test_b"),
        (TESTS, SOURCE.replace("cut", "uncut"), "nothing matches 'cluster disks::cut'"),
        (MAIN, "", "lacks 'mod disks;'"),
        (MAIN, "// mod disks;", "lacks 'mod disks;'"),
        ("cluster-tests/tests/disks/full.rs", "#[test]\nfn a() {}", "lacks 'mod full;'"),
    ],
)
def test_mismatch_fails_the_check(checkout, file, text, message):
    checkout.write({file: text})
    assert message in checkout.checks("verify", code=1)


def test_part_leaves_out_the_tests_of_a_longer_prefix(checkout):
    assert "selects no test" in checkout.checks("plan", "disks", code=1)
    checkout.write({TESTS: SOURCE + "#[test]\nfn full() {}"})
    checkout.checks("plan", "disks")
    assert checkout.read("run/plan") == "cluster disks::full\n"
    assert checkout.checks("steps", "disks") == "run_cluster_tests\ntrue\n"


def test_part_must_run_exactly_its_tests(checkout):
    checkout.write({TESTS: SOURCE + "#[test]\nfn full() {}"})
    checkout.checks("plan", "disks")
    checkout.results(("cluster of_a_macro", "passed"))
    missing, unknown = checkout.checks("compare", code=1).splitlines()
    assert missing == "did not run: cluster disks::full"
    assert unknown.startswith("ran, but the source has no such function")
    checkout.results(("cluster disks::full", "passed"))
    assert checkout.checks("compare") == ""
