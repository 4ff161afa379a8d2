"""The commands of docs/guides/buildbot-site.md. The first line of each block says where it runs."""

from __future__ import annotations

import re

from tests.support.checkout import ROOT


def blocks(heading):
    """Returns the place and the commands of each block under a heading."""
    sections = re.split(r"^##+ ", (ROOT / "docs/guides/buildbot-site.md").read_text(), flags=re.M)
    [section] = [one for one in sections if one.startswith(f"{heading}\n")]
    found = re.findall(r"```sh\n# [io]n ([^,\n]+)[^\n]*\n(.*?)```", section, re.S)
    assert len(found) == section.count("```sh") > 0, heading
    return found
