"""docs/buildbot/errors.md explains each error code of ``holdfast-buildbot``, with its exit code."""

from __future__ import annotations

import re

from holdfast.buildbot.supervisor.command import EXIT_CODES
from tests.support.checkout import ROOT

CODE = re.compile(r'(?:\bFailure\(|super\(\)\.__init__\(|\berror_code(?:: str)? ?=)\s*"([a-z-]+)"')


def explanations() -> dict[str, str]:
    sections = (ROOT / "docs/buildbot/errors.md").read_text("utf-8").split("\n## ")[1:]
    return {one.split()[0]: one for one in sections}


def test_runbook_has_exactly_the_codes_of_the_source() -> None:
    plugin = ROOT / "python/holdfast/buildbot"
    files = [*plugin.glob("supervisor/*.py"), *plugin.glob("supervised/*.py")]
    codes = {code for file in files for code in CODE.findall(file.read_text("utf-8"))}
    assert codes >= set(EXIT_CODES)
    assert set(explanations()) == codes


def test_each_code_has_its_meaning_its_exit_code_and_a_remedy() -> None:
    for code, text in explanations().items():
        assert "**What it means.**" in text, code
        assert f"Exit code {EXIT_CODES.get(code, 1)}." in text, code
        assert "**What to do.**" in text, code
