"""A site of the previous release with HTTPS gets TLS between its machines, one at a time."""

# guarantee: site-stays-redundant

from __future__ import annotations

import pytest

from tests.support.checkout import PREVIOUS

from . import page
from .rig import ADDRESS, SUCCESS, running

pytestmark = pytest.mark.full

PACKAGE = "rm holdfast*; cp /root/release/* .; dpkg --install ./*.deb"
LOGIN = "curl -fsL --cacert certificate.pem --digest -u ann:secret -c /tmp/cookies"


def test_site_builds_after_each_machine_and_then_passes_logins_on_with_tls(tmp_path):
    with running(tmp_path, version=PREVIOUS) as rig:
        rig.start_stock_master(is_grown=True)
        rig.begin(version=PREVIOUS)
        rig.follow("3. The workers", version=PREVIOUS)
        rig.stop_stock_master()
        rig.type(*page.blocks("4. The history", PREVIOUS)[1])
        rig.point_name_at(ADDRESS)
        rig.follow("5. The other machines", version=PREVIOUS)

        active = rig.active()
        for machine in rig.machines:
            machine.run(PACKAGE)
        for machine in sorted(rig.machines, key=lambda one: one is active):
            machine.run("holdfast-site up; holdfast-site check --wait")
            rig.build(f"after-{machine}")
        assert "reaches the masters without TLS" in rig.check()[1]

        for machine in rig.machines:
            machine.run("holdfast-site up --cut-builds")
        assert "without TLS" not in rig.machines[0].run("holdfast-site check --wait")
        for machine in rig.machines:
            assert ":8011" not in machine.read("/etc/haproxy/haproxy.cfg")
            machine.run("curl --fail --silent --insecure https://127.0.0.1:8008/liveness")
        assert '"username": "ann"' in rig.old.run(
            f"{LOGIN} https://buildbot.example.org/auth/login"
        )
        rig.build("encrypted")
        assert rig.results("history", "quick") == [SUCCESS]
        control = "/opt/patroni/bin/patronictl -c /etc/patroni"
        assert "Successfully" in rig.machines[0].run(f"{control} switchover --force")
