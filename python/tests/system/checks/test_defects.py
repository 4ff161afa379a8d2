"""``scripts/dev/defects`` counts a defect as noticed only if it makes a passing test fail."""

from __future__ import annotations

import os
import re
import sys

import pytest

from tests.support.checkout import ROOT

MODULE = """
def may_write(owner, is_stopping):
    if (name := owner.strip()) == "Zoë" and (
        not is_stopping
    ):
        return True
    return False
"""
TEST = "python/tests/quick/buildbot/test_rule.py"


@pytest.fixture
def defects(checkout):
    programs = {
        "scripts/dev/python-environment": "#!/bin/sh\n",
        "target/python/buildbot/bin/python": f'#!/bin/sh\nexec "{sys.executable}" "$@"\n',
    }
    checkout.write({**programs, "python/rule.py": MODULE})
    for name in programs:
        (checkout.root / name).chmod(0o755)
    checkout.environment["HOLDFAST_BINARY"] = "unused"

    def run(assertion, *arguments, code):
        checkout.write({TEST: f"from rule import may_write\ndef test(): assert {assertion}\n"})
        return checkout.run(
            sys.executable, ROOT / "scripts/dev/lib/defects.py", *arguments, code=code
        )

    return run


def test_untested_operand_is_missed_and_its_number_repeats_it(checkout, defects):
    draw = (checkout.root / "python/rule.py", "--seed=1")
    said = defects("may_write('Zoë', False) and not may_write('Al', False)", *draw, code=0)
    assert "noticed 2 of 3" in said
    [nth] = re.findall(r"(\d) python/rule.py:3: without `not is_stopping`\n +MISSED", said)
    assert "noticed 1 of 1" in defects("not may_write('Zoë', True)", *draw, "--only", nth, code=0)
    assert checkout.read("python/rule.py") == MODULE


def test_nothing_counts_while_a_test_fails_by_itself(defects):
    said = defects("False", "python/rule.py", code=1)
    assert "test_rule.py::test fails without a defect" in said
    assert "noticed" not in said


def test_defect_cannot_see_other_processes(defects):
    is_apart = (
        f"__import__('os').readlink('/proc/1/ns/pid') != {os.readlink('/proc/self/ns/pid')!r}"
    )
    assert "noticed 0 of 1" in defects(is_apart, "python/rule.py", "--count=1", code=1)


@pytest.mark.parametrize("path", ["python/missing", "python/../scripts"])
def test_wrong_path_is_refused(defects, path):
    assert "not a file or folder below python/" in defects("True", path, code=2)
