"""The proxy of ``holdfast-site`` reaches real masters with TLS, also through a failover."""

# guarantee: site-stays-redundant

from __future__ import annotations

import http.client
import re
import ssl

import pytest

from holdfast_site import inner_tls, render
from tests.quick.site import example
from tests.support.ports import reserved
from tests.support.scale import HANG
from tests.system.buildbot.shared.farm import RETRY, SUCCESS

from .rig import Front

SITE = example.TEXT.replace("ci-1 =", "a =").replace("ci-2 =", "b =")
SETTINGS = example.site(SITE, masters="a b", certificate="c.pem", workers_tls="yes").settings


class SiteProxy(Front):
    """Has the site's file, without the TLS towards browsers and workers."""

    def _localized(self, _text, _workers_at):
        text = re.sub(r"(?m)^    (user|group|stats) .*\n", "", render.proxy(SETTINGS, ""))
        text = re.sub(r" ssl crt \S+", "", text.partition("# Tells keepalived")[0])
        values = {
            "log /dev/log": "log stdout",
            ":9988": f":{self._verdict}",
            "port 9988": f"port {self._verdict}",
            "bind :9989": f"bind 127.0.0.1:{self.ports[0]}",
            "bind :8010": f"bind 127.0.0.1:{self.ports[1]}",
            str(inner_tls.FOR_PROXY): str(self.farm.path / "inner.pem"),
        }
        for host in self.farm.hosts:
            own = host.options["tls_ports"]["ports"]
            for shipped, port in ((9990, host.ports[0]), (7482, own["pb"]), (7483, own["www"])):
                values[f"{SETTINGS.machines[host.name]}:{shipped}"] = f"127.0.0.1:{port}"
        text = re.sub("|".join(map(re.escape, values)), lambda found: values[found[0]], text)
        assert "10.0.0." not in text
        return text


def status_of_page(host, file):
    context = ssl._create_unverified_context(certfile=file)
    port = host.options["tls_ports"]["ports"]["www"]
    wire = http.client.HTTPSConnection("127.0.0.1", port, timeout=HANG, context=context)
    try:
        wire.request("GET", "/")
        return wire.getresponse().status
    finally:
        wire.close()


def has_websocket(front):
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    wire = http.client.HTTPConnection("127.0.0.1", front.ports[1], timeout=HANG)
    try:
        wire.request("GET", "/ws", headers={**upgrade, "Sec-WebSocket-Key": "A" * 22 + "=="})
        return wire.getresponse().status == 101
    finally:
        wire.close()


def test_hooks_and_workers_pass_with_tls_and_only_from_the_site(new_rig):
    with new_rig() as rig:
        own, other = rig.path / "inner.pem", rig.path / "other.pem"
        own.write_text(inner_tls.certificate("seed"))
        other.write_text(inner_tls.certificate("seed of another site"))
        for host in rig.hosts:
            ports = dict(zip(("pb", "www"), rig.owned.enter_context(reserved([0, 1]))))
            host.write_config(tls_ports={"certificate": str(own), "ports": ports})
        rig.front = SiteProxy(rig)
        rig.open()
        first, second = rig.pair()
        assert status_of_page(second, own) == 200
        for file in (None, other):
            with pytest.raises(OSError):  # noqa: PT011 - an alert or a reset
                status_of_page(second, file)

        first.reconfigure()
        assert has_websocket(rig.front)
        with rig.building("locked", "killed"):
            first.kill()
            # The proxy has not noticed yet.
            rig.front.hook("meanwhile", "quick")
            rig.wait_begun("killed")
        assert rig.wait_results("killed", RETRY, SUCCESS) == [first, second]
        assert rig.wait_results("meanwhile", SUCCESS) == [second]
        second.stop()
        assert second.process.returncode == 0
        assert not first.errors() + second.errors()
