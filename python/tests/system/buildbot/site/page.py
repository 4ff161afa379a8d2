"""The commands of docs/guides/buildbot-site.md. The first line of each block says where it runs."""

from __future__ import annotations

import re
import subprocess

from tests.support.checkout import ROOT

PAGE = "docs/guides/buildbot-site.md"
BY_HAND = "170ce3fa"
"""The release whose page had no holdfast-site. Its commands must keep working."""
FIRST_PROGRAM = "82599bf3"
"""Release 0.5.0, the first with holdfast-site."""


def blocks(heading, commit=None):
    """Returns the place and the commands of each block under a heading, today or in a commit."""
    show = ["git", "-C", ROOT, "show", f"{commit}:{PAGE}"]
    text = subprocess.check_output(show, text=True) if commit else (ROOT / PAGE).read_text()
    sections = re.split(r"^##+ ", text, flags=re.M)
    [section] = [one for one in sections if one.startswith(f"{heading}\n")]
    found = re.findall(r"```sh\n# [io]n ([^,\n]+)[^\n]*\n(.*?)```", section, re.S)
    assert len(found) == section.count("```sh") > 0, heading
    return found
