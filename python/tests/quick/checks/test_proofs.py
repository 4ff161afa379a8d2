"""The page of proofs shows what a part has measured, and never an old success after a failure."""

from __future__ import annotations

import json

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
    git = "git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false"
    checkout.run("sh", "-c", f"git init && git add store && {git} commit -m first")
    return checkout.run("git", "rev-parse", "--short=8", "HEAD").strip()


def prove(checkout, figures, verdict="passed", code=0):
    assert checkout.checks("begin", "cuts") == "true\n"
    checkout.write({"run/figures": figures})
    checkout.checks("finish", "cuts", "60", verdict, code=code)
    return checkout.read("docs/proofs.md")


def test_figures_reach_the_page_and_go_stale_with_the_code(checkout, commit):
    checkout.checks("page")
    assert "| not measured at full count |" in checkout.read("docs/proofs.md")
    assert "never run" in checkout.checks("stale")
    page = prove(checkout, "cut\t20 | 20\nother\t1\n")
    assert f"| cut: 20 \\| 20 | {commit} |" in page
    assert checkout.checks("stale") == checkout.checks("verify") == ""
    checkout.write({"store": "2", "docs/proofs.md": page.replace("20", "21")})
    assert f"changed since {commit}" in checkout.checks("stale")
    assert "out of date" in checkout.checks("verify", code=1)
    assert f"{commit}-modified" in prove(checkout, "cut\t20\n")


@pytest.mark.usefixtures("commit")
def test_benchmark_gets_a_table_only_if_it_passed(checkout):
    checkout.write({".config/proofs.toml": PROOFS.replace('"cut" ', '"beside", beside = "etcd" ')})
    figures = "".join(f"beside etcd, put, {n}\t4/s against 2/s; ratio 2\n" for n in (256, 64))
    table = "| put, 64 | 4/s | 2/s | 2 |\n| put, 256 | 4/s | 2/s | 2 |\n"
    assert table in prove(checkout, figures)
    assert "4/s" not in prove(checkout, figures, "", code=1)


@pytest.mark.parametrize(("figures", "verdict"), [("cut\t19\n", ""), ("renamed\t20\n", "passed")])
def test_failure_or_missing_figure_proves_nothing(checkout, commit, figures, verdict):
    assert f"| **the part failed** | {commit} |" in prove(checkout, figures, verdict, code=1)
    assert f"failed on {commit}" in checkout.checks("stale")


@pytest.mark.usefixtures("commit")
def test_renamed_test_of_a_part_is_noticed(checkout):
    test = "python test_a.py::test_small"
    proofs = PROOFS.replace('commands = ["true"]', f'tests = ["{test}"]')
    checkout.write({".config/proofs.toml": proofs, "python/test_a.py": "def test_tiny(): pass"})
    assert f"nothing matches {test!r}" in checkout.checks("verify", code=1)
