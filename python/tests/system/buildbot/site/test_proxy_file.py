"""The site's proxy file is made from the shipped one, and must follow that file's changes."""

from __future__ import annotations

import re
import subprocess

from tests.support.checkout import ROOT


def test_three_masters_are_treated_alike():
    command = ["sed", "-f", "site/haproxy.sed", "haproxy.cfg"]
    made = re.sub("#.*", "", subprocess.check_output(command, cwd=ROOT / "docs/deploy", text=True))

    def lines_of(name, host):
        return re.findall(".*MASTER.*", re.sub(rf"\b({name}|{host})\b", "MASTER", made))

    assert lines_of("a", "ci-1") == lines_of("b", "ci-2") == lines_of("c", "ci-3")
    servers = set(re.findall(r"^ +server \S+ (\S+)", made, re.M))
    assert servers == {f"ci-{n}:{port}" for n in (1, 2, 3) for port in (9990, 8011)}
