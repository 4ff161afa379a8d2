"""``checkconfig`` names what will not work in the chosen layout, and still succeeds."""

from __future__ import annotations

import subprocess

from tests.support.buildbot.masters import BUILDBOT
from tests.support.buildbot.pitfalls import FOUND, SITE, named
from tests.support.scale import HANG


def test_checkconfig_prints_each_pitfall(site, tmp_path):
    (tmp_path / "master.cfg").write_text("SETTINGS = {}" + SITE)
    options = {"cwd": tmp_path, "env": site.env(), "timeout": HANG, "text": True}
    done = subprocess.run([*BUILDBOT, "checkconfig"], capture_output=True, **options)
    assert done.returncode == 0, done.stderr
    assert named(done.stderr) == FOUND
    assert "'cloud-9' and 1 more" in done.stderr
    assert "'of-step' (first in builder 'b')" in done.stderr
