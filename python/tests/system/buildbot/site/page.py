"""The commands of docs/buildbot/three-machines.md. A block's first line says where it runs."""

from __future__ import annotations

import re
import subprocess

from tests.support.checkout import RELEASES, ROOT

PAGE = "docs/buildbot/three-machines.md"


def blocks(heading, version=None):
    """Returns the place and the commands of each block under a heading, today or in a release."""
    show = ["git", "-C", ROOT, "show", f"{RELEASES.get(version)}:{PAGE}"]
    text = subprocess.check_output(show, text=True) if version else (ROOT / PAGE).read_text()
    return blocks_in(text, heading)


def blocks_in(text, heading):
    """As :func:`blocks`, for the text of any page."""
    sections = re.split(r"^##+ ", text, flags=re.M)
    [section] = [one for one in sections if one.startswith(f"{heading}\n")]
    found = re.findall(r"```sh\n# [io]n ([^,\n]+)[^\n]*\n(.*?)```", section, re.S)
    assert len(found) == section.count("```sh") > 0, heading
    return found
