"""``status`` names a build that kills each master in its first moment."""

from __future__ import annotations

import pytest

from tests.support.cluster import wait_until

from .rig import RETRY, SUCCESS

FATAL = """
class Fatal(steps.BuildStep):
    def run(self):
        return os._exit(1) if self.build.number <= 3 else util.SUCCESS

builder('fatal', 'w', Fatal())
"""


@pytest.mark.full
def test_build_that_kills_three_masters_is_named(new_rig):
    with new_rig(config=FATAL) as rig:
        rig.run("start"), rig.start_workers("w"), rig.hook("fatal")
        for nth in range(3):
            wait_until(lambda nth=nth: rig.results("fatal").count(RETRY) > nth, rig.status)
        rig.wait_results("fatal", [RETRY] * 3 + [SUCCESS]), rig.wait_healthy()
        assert "each time while running request 1 of 'fatal'" in rig.run("status")
