"""The lines that a site appends to its ``master.cfg`` open no port that was private."""

# guarantee: site-policy-is-kept

from __future__ import annotations

import contextlib
import dataclasses
import io
import os
import re

import pytest
from buildbot.config.errors import ConfigErrors
from buildbot.plugins import schedulers, util, worker
from buildbot.worker import docker

from holdfast_site import inner_tls, proxy, render
from tests.quick.site import example
from tests.quick.site.machine import Machine
from tests.support.checkout import ROOT

LINES = (ROOT / "docs/deploy/site/master.cfg").read_text()
MSGPACK = "msgpack_experimental_v7"


def appended(pb=9989, www=8010, *, directory="master", edit=("", ""), **more):
    """Returns a site's dictionary after the lines. Its ``master.cfg`` has no variable ``c``."""
    c = {"protocols": {"pb": {"port": pb}, **more.pop("protocols", {})}, "www": {"port": www}}
    c["www"].update(auth=more.pop("auth", None))
    names = {
        "BuildmasterConfig": {**c, **more},
        "basedir": os.path.join("/srv", directory),
        "util": "own",
    }
    exec(LINES.replace(*edit), names)
    assert names["util"] == "own"
    return names["BuildmasterConfig"]


def ports(c):
    return [one.get("port") for one in (*c["protocols"].values(), c["www"])]


@pytest.mark.parametrize("port", [8010, "8010", "tcp:8010", "tcp:port=8010:interface=0.0.0.0"])
def test_plain_ports_move_behind_the_proxy(port):
    assert ports(appended(www=port, protocols={"null": {}})) == [9990, None, 8011]
    assert ports(appended(www=port, directory="spare")) == [9991, 8012]


@pytest.mark.parametrize(
    ("site", "name"),
    [
        ({"www": "tcp:8010:interface=127.0.0.1"}, "www"),
        ({"www": "unix:/run/buildbot.sock"}, "www"),
        ({"www": None}, "www"),
        ({"www": 8011}, "www"),
        ({"pb": "ssl:9989:privateKey=key.pem"}, "pb"),
        ({"pb": "tcp6:9989"}, "pb"),
        ({"protocols": {MSGPACK: {"port": 9987}}}, MSGPACK),
        ({"schedulers": [schedulers.Try_Userpass("try", ["b"], 9990, [("me", "secret")])]}, "pb"),
    ],
)
def test_other_ports_are_refused_until_the_site_names_its_inner_ones(site, name):
    with pytest.raises(ConfigErrors, match=rf"set inner_ports\['{name}'\]"):
        appended(**site)
    named = ("inner_ports={},", f"inner_ports={{{name!r}: 'tcp:7:interface=10.0.0.1'}},")
    assert ports(appended(**site, edit=named)).count("tcp:7:interface=10.0.0.1") == 1


def test_login_by_a_header_is_refused_until_the_site_confirms_a_firewall():
    with pytest.raises(ConfigErrors, match="RemoteUserAuth"):
        appended(auth=util.RemoteUserAuth())
    appended(auth=util.RemoteUserAuth(), edit=("has_firewall=False", "has_firewall=True"))


def test_container_that_would_call_the_inner_port_is_refused(monkeypatch):
    monkeypatch.setattr(docker, "docker_py_version", docker.parse_version("7.0"))

    def container(host):
        return worker.DockerLatentWorker("box", "secret", "unix:///x", "image", masterFQDN=host)

    with pytest.raises(ConfigErrors, match="masterFQDN='ci:9989'"):
        appended(workers=[container("ci")])
    appended(workers=[container("ci:9989"), container(None)])


def test_lines_of_holdfast_site_follow_its_settings(tmp_path, monkeypatch):
    monkeypatch.setattr(inner_tls, "FOR_MASTER", tmp_path / "inner.pem")

    def loaded(**values):
        c = {"protocols": {"pb": {"port": 9989}}, "www": {"port": "tcp:8010:interface=127.0.0.1"}}
        exec(render.master_lines(example.site(**values)), {"BuildmasterConfig": c, "basedir": "/m"})
        return c

    with pytest.raises(ConfigErrors, match=r"inner_ports\['www'\] in site.conf"):
        loaded()
    with pytest.raises(ConfigErrors, match="cannot load the certificate"):
        loaded(www=8020)
    inner_tls.FOR_MASTER.write_text(inner_tls.certificate("seed"))
    c = loaded(www=8020, database="postgresql://ci@db/ci")
    assert ports(c) == [9990, 8020]
    assert c["db"]["db_url"].startswith("postgresql+psycopg2://ci@db/ci?connect_timeout=2&")


def test_settings_of_one_machine_count_except_those_of_its_cluster(tmp_path, monkeypatch, capsys):
    """The lines reach the warnings of ``up`` and the proxy's limit."""
    # guarantee: deploys-report-their-outcome
    machine, plugins = Machine(tmp_path, monkeypatch), []

    def checkconfig():
        with contextlib.redirect_stdout(io.StringIO()) as output:
            plugins.extend(appended(directory=machine.live)["services"])
        return output.getvalue()

    machine.checkconfig = checkconfig
    machine.found()
    usual = plugins[-1].settings()
    assert (usual.watchdog, usual.lease) == (1800, 5)
    machine.acts.clear()
    machine.edit({"holdfast.cfg": "lease = 5"})
    machine.up()
    assert "systemctl reload haproxy" not in machine.acts
    assert "no effect" not in capsys.readouterr().err
    ignored = ["endpoints", "credential", "namespace", "master_name"]
    lines = ["resume = ['nightly']", "everywhere = ['own']", "watchdog = 300", "standby = True"]
    machine.edit({"holdfast.cfg": "\n".join(lines + [f"{name} = 'x:1'" for name in ignored])})
    machine.up()
    assert plugins[-1].settings() == dataclasses.replace(usual, watchdog=300)
    assert (plugins[-1].resumed_builders, plugins[-1].everywhere) == ({"nightly"}, {"own"})
    assert re.findall(r"warning: (\w+) in holdfast.cfg", capsys.readouterr().err) == ignored
    assert "tcp-ut 305s" in proxy.FILE.read_text()
    (machine.path / "master/holdfast.cfg").unlink()
    machine.up()
    assert "tcp-ut 1805s" in proxy.FILE.read_text()


@pytest.mark.parametrize(
    ("line", "said"), [("resum = []", "mean resume"), ("standby = False", "True")]
)
def test_wrong_setting_is_refused(tmp_path, line, said):
    (tmp_path / "holdfast.cfg").write_text(line)
    with pytest.raises(ConfigErrors, match=said):
        appended(directory=tmp_path)
