"""The page of proofs shows what a part has measured, and never an old success after a failure."""

from __future__ import annotations

import json
import re

import pytest

PROOFS = """
introduction = "# Proofs"
left-out = {}
sources = {}
parts.cuts = { about = "cuts", sources = ["store"], commands = ["true"] }
promises = [{ section = "Disks", promise = "No loss", how = "", part = "cuts", figures = "cut" }]
"""


@pytest.fixture
def commit(checkout):
    checkout.write({".config/proofs.toml": PROOFS, "store": "1"})
    checkout.write({"docs/figures.json": json.dumps({"parts": {}})})
    checkout.write({"Cargo.toml": 'workspace.package.version = "1.2.0"', "CHANGELOG.md": ""})
    return checkout.commit("store")


def prove(checkout, figures, verdict="passed", code=0, part="cuts"):
    assert checkout.checks("begin", part) == "true\n"
    checkout.write({"run/figures": figures})
    checkout.checks("finish", part, "60", verdict, code=code)
    return checkout.read("docs/proofs.md")


def test_figures_reach_the_page_and_go_stale_with_the_code(checkout, commit):
    checkout.checks("page")
    assert "| Not measured at full count. |" in checkout.read("docs/proofs.md")
    assert "never run" in checkout.checks("stale")
    page = prove(checkout, "cut\t20 | 20\nother\t1\n")
    assert f"| cut: 20 \\| 20 |  | no | `cuts` 1.2.0 candidate ({commit}) |" in page
    assert checkout.checks("stale") == checkout.checks("verify") == ""
    checkout.write({"store": "2", "docs/proofs.md": page.replace("20", "21")})
    assert f"changed since {commit}" in checkout.checks("stale")
    assert "out of date" in checkout.checks("verify", code=1)
    assert f"{commit}-modified" in prove(checkout, "cut\t20\n")


@pytest.mark.parametrize("more", ["", ', beside = "etcd"'])
def test_changed_promise_loses_its_figure_until_the_next_run(checkout, commit, more):
    proofs = PROOFS.replace('"cut" ', f'"beside"{more} ')
    figures = "beside etcd, put\t4 ms against 2 ms; ratio 2\n"
    checkout.write({".config/proofs.toml": proofs})
    assert "4 ms" in prove(checkout, figures)
    checkout.write({".config/proofs.toml": proofs.replace("No loss", "No loss on XFS")})
    checkout.checks("page")
    page = checkout.read("docs/proofs.md")
    assert "| Not measured since the promise changed. |" in page
    assert "4 ms" not in page
    assert "**Promises without a result: 1.** Their parts must run: `cuts`." in page
    assert "| `cuts` | cuts | **incomplete**: " in page
    assert f"a promise changed since {commit}" in checkout.checks("stale")
    assert "4 ms" in prove(checkout, figures)


def test_row_keeps_the_release_that_was_measured(checkout, commit):
    checkout.write({"CHANGELOG.md": "## Unreleased\n"})
    assert f"`cuts` after 1.2.0 ({commit}) |" in prove(checkout, "cut\t20\n")
    checkout.write({"Cargo.toml": 'workspace.package.version = "1.3.0"', "CHANGELOG.md": ""})
    assert checkout.checks("verify") == ""


@pytest.mark.usefixtures("commit")
@pytest.mark.parametrize(
    ("file", "mark"),
    [
        ("cluster-tests/tests/system/disks/cuts/mod.rs", "#[ignore]"),
        ("python/tests/system/disks/cuts/test_a.py", "@pytest.mark.full"),
    ],
)
def test_row_must_say_whether_ci_runs_it_if_ci_leaves_out_one_of_its_tests(checkout, file, mark):
    proofs = PROOFS.replace('how = ""', 'how = "`disks/cuts`"')
    checkout.write({".config/proofs.toml": proofs, file: mark})
    assert "set its ci" in checkout.checks("verify", code=1)
    checkout.write({".config/proofs.toml": proofs.replace("how =", 'ci = "partly", how =')})
    assert "| `disks/cuts` | partly |" in prove(checkout, "cut\t20\n")
    assert checkout.checks("verify") == ""


@pytest.mark.usefixtures("commit")
def test_sentence_follows_the_figures_and_rounds_them(checkout):
    read = 'read = ["{n} writes…took {t}"], found = "{n:sum} in {n:count}: {t}; {n:min}."'
    checkout.write({".config/proofs.toml": PROOFS.replace('"cut" ', f'"cut", {read} ')})
    figures = "cut a\t1241 writes, 2 stops, took 993.63001ms\ncut b\t90543 writes took 19.76 s\n"
    assert "| 92,000 in 2: 990 ms to 20 s; 1,241. |" in prove(checkout, figures)
    page = prove(checkout, "cut\t4351648 writes took 999.9ms\n")
    assert "| 4.4 million in 1: 1 s; 4.4 million. |" in page
    assert "| cut: 7 reads |" in prove(checkout, "cut\t7 reads\n")
    assert "no figure fits '{n} writes…took {t}'" in checkout.checks("page")


@pytest.mark.usefixtures("commit")
def test_benchmark_gets_a_table_and_a_chart_only_if_it_passed(checkout):
    checkout.write({".config/proofs.toml": PROOFS.replace('"cut" ', '"beside", beside = "etcd" ')})
    page = prove(
        checkout,
        "beside etcd, put, 256\t8570/s against 4279/s; ratio 2.01 (1.52 to 2.48)\n"
        "beside etcd, put, 64\t4 ms against 2 ms; ratio 2\n",
    )
    assert (
        "| put, 64 | 4 ms | 2 ms | 2 |\n| put, 256 | 8,600/s | 4,300/s | 2 (1.5 to 2.5) |" in page
    )
    # The same ratio is a lead in a rate, and a lag in a time.
    chart = checkout.read("docs/beside-etcd.svg")
    assert re.findall(r'>(put, \d+)<|rect class="(ours|theirs)"', chart) == [
        ("put, 256", ""),
        ("", "ours"),
        ("put, 64", ""),
        ("", "theirs"),
    ]
    checkout.write({"docs/beside-etcd.svg": chart.replace("8,600", "9,600")})
    assert "beside-etcd.svg is out of date" in checkout.checks("verify", code=1)
    assert "4 ms" not in prove(checkout, "", "", code=1) + checkout.read("docs/beside-etcd.svg")


@pytest.mark.parametrize(("figures", "verdict"), [("cut\t19\n", ""), ("renamed\t20\n", "passed")])
def test_failure_or_missing_figure_proves_nothing(checkout, commit, figures, verdict):
    page = prove(checkout, figures, verdict, code=1)
    assert f"| **`cuts` failed.** |  | no | `cuts` 1.2.0 candidate ({commit}) |" in page
    assert f"failed on {commit}" in checkout.checks("stale")


def test_failed_part_shows_at_the_top_and_in_each_row_that_rests_on_it(checkout, commit):
    proofs = PROOFS + 'parts.xfs = { about = "", sources = ["store"], commands = ["true"] }'
    checkout.write({".config/proofs.toml": proofs})
    alarm = f"# Proofs\n\n**The part `xfs` failed** on 1.2.0 candidate ({commit})."
    assert prove(checkout, "", "", code=1, part="xfs").startswith(alarm)
    assert "| cut: 20 |" in prove(checkout, "cut\t20\n")
    checkout.write({".config/proofs.toml": proofs.replace("how =", 'also = ["xfs"], how =')})
    assert "| No loss | **`xfs` failed.** |" in prove(checkout, "cut\t20\n")
    page = prove(checkout, "", part="xfs")
    assert "| cut: 20 |" in page
    assert f"({commit}), `xfs` 1.2.0 candidate ({commit}) |" in page
    assert "**" not in page


@pytest.mark.usefixtures("commit")
def test_row_has_no_result_until_all_its_parts_have_run(checkout):
    proofs = PROOFS.replace("how =", 'also = ["xfs"], how =')
    checkout.write({".config/proofs.toml": proofs})
    assert "there is no part 'xfs'" in checkout.checks("verify", code=1)
    checkout.write({".config/proofs.toml": proofs + 'parts.xfs = { about = "", sources = [] }'})
    page = prove(checkout, "cut\t20\n")
    assert "| No loss | Not measured at full count. |" in page
    assert "Their parts must run: `xfs`." in page


@pytest.mark.usefixtures("commit")
def test_renamed_test_of_a_part_is_noticed(checkout):
    test = "python test_a.py::test_small"
    proofs = PROOFS.replace('commands = ["true"]', f'tests = ["{test}"]')
    checkout.write({".config/proofs.toml": proofs, "python/test_a.py": "def test_tiny(): pass"})
    assert f"nothing matches {test!r}" in checkout.checks("verify", code=1)


def test_rust_tests_are_found_without_a_git_history(checkout):
    proofs = PROOFS.replace('commands = ["true"]', 'tests = ["sim small"]')
    checkout.write({".config/proofs.toml": proofs, "docs/figures.json": '{"parts": {}}'})
    checkout.write({"store": "1", ".gitignore": "/target", "target/a.rs": "fn small() {}"})
    checkout.checks("page")
    assert "nothing matches 'sim small'" in checkout.checks("verify", code=1)
    checkout.write({"sim/a.rs": "fn small() {}"})
    assert checkout.checks("verify") == ""
