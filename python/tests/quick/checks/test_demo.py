"""The demos refuse a system on which the server does not run, before they build anything."""

from __future__ import annotations

import pytest

from tests.quick.checks.conftest import Checkout
from tests.support.checkout import ROOT


@pytest.mark.parametrize("script", ["demo", "demo-buildbot"])
def test_other_system_is_refused_at_once(checkout: Checkout, script: str) -> None:
    checkout.write({"bin/uname": "#!/bin/sh\necho Darwin\n"})
    (checkout.root / "bin/uname").chmod(0o755)
    said = checkout.run(ROOT / "scripts" / script, code=1, PATH=str(checkout.root / "bin"))
    assert said.startswith(f"{script}: the server needs Linux, and this is Darwin;")
