"""The files of a machine follow the settings, and keep none of the example's values."""

# guarantee: site-stays-redundant

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from holdfast_site import installation, master, render
from holdfast_site.directory import SHIPPED
from holdfast_site.errors import Mistake

from .example import TEXT, site

# Names that also occur in the shipped files must not be replaced a second time.
OTHER = TEXT.replace("ci-1 =", "b =").replace("ci-2 =", "a =").replace("ci-3 =", "x.example.com =")
OTHER = OTHER.replace("10.0.0.", "192.168.7.")
UNITS = [
    one.name for one in (SHIPPED / "site").iterdir() if re.search("service|timer|socket", one.name)
]


def settled(text):
    return [line.strip() for line in re.sub("#.*", "", text).splitlines() if line.strip()]


def test_no_file_keeps_a_value_of_the_example():
    other = site(OTHER, Path("/srv/100% site"))
    texts = [
        render.node(other, other.settings.endpoints),
        render.proxy(other.settings, ""),
        render.keepalived(other),
        render.patroni(other, Path("/usr/lib/postgresql/17/bin")),
        render.master_lines(other),
        render.scrape_jobs(other.settings),
        *(render.unit(name, other) for name in UNITS),
    ]
    everything = "\n".join(settled("\n".join(texts)))
    assert not re.findall(r"ci-\d|10\.0\.0|example\.org|eth0|/15/|uname|/root/site", everything)
    assert '--directory "/srv/100%% site"' in everything
    assert "http-request return status 200 if { path /b } { srv_is_up(sole/b) }" in everything
    assert "server b 192.168.7.1:9990 tcp-ut 1805s" in everything
    assert "- hostssl replication replicator 192.168.7.3/32 scram-sha-256" in everything


def test_proxy_has_the_rules_of_the_one_that_is_installed_by_hand():
    by_hand = subprocess.check_output(["sed", "-f", "site/haproxy.sed", "haproxy.cfg"], cwd=SHIPPED)
    text = by_hand.decode().replace(" ci-", " 10.0.0.")
    text = re.sub(r"\b[abc]\b", lambda name: f"ci-{' abc'.index(name[0])}", text)
    made = settled(render.proxy(site().settings, ""))
    assert [one for one in made if not re.search("stats socket|/metrics", one)] == settled(text)


def test_proxy_with_tls_two_masters_and_a_section_of_the_site():
    values = {"certificate": "c.pem", "web_port": 443, "masters": "ci-2 ci-3", "www": 8020}
    made = settled(render.proxy(site(**values).settings, "listen try\n"))
    assert "bind :443 ssl crt /etc/haproxy/site.pem alpn http/1.1" in made
    assert "bind :9989 transparent tcp-ut 5m" in made
    assert set(re.findall(r"10\.0\.0\.\S+", " ".join(made))) == {
        f"10.0.0.{n}:{port}" for n in (2, 3) for port in (9990, 7483)
    }
    plain = settled(render.proxy(site(**values).settings, "", is_plain=True))
    assert "server ci-2 10.0.0.2:8020" in plain
    assert made[-1] == "listen try"
    with_tls = render.proxy(site(**values, workers_tls="yes").settings, "")
    assert "bind :9989 ssl crt /etc/haproxy/site.pem transparent tcp-ut 5m" in with_tls
    # Only the check for the sole master stays plain.
    servers = [one for one in settled(with_tls) if one.startswith("server ci-2")]
    assert [one for one in servers if "verify required" not in one] == ["server ci-2 10.0.0.2:9990"]


def test_hosts_keeps_other_lines_and_drops_an_old_address():
    present = "127.0.1.1 ci-1\n10.9.9.9 ci-2\n\n10.0.0.7 db # ours\n10.0.0.8 gone # holdfast-site\n"
    once = render.hosts(site().settings, present)
    own = [f"10.0.0.{n} ci-{n}" for n in (1, 2, 3)]
    assert settled(once) == [*own, "127.0.1.1 ci-1", "10.0.0.7 db"]
    assert render.hosts(site().settings, once) == once


def test_old_master_is_adapted_once_and_never_through_a_link(tmp_path, monkeypatch):
    monkeypatch.setattr(master, "DIRECTORY", tmp_path / "live")
    monkeypatch.setattr(installation, "_RECORD", tmp_path / "installed")
    own, source = site(path=tmp_path), tmp_path / "master"
    source.mkdir()
    (source / "buildbot.tac").write_text("basedir = '/srv/master'\nconfigfile = 'own.cfg'\n")
    (tmp_path / "old.cfg").write_text("c = {}")
    (source / "own.cfg").symlink_to(tmp_path / "old.cfg")
    with pytest.raises(Mistake, match="link to another place"):
        master.adapt(own)
    (tmp_path / "old.cfg").replace(source / "own.cfg")
    with pytest.raises(Mistake, match="does not end with Holdfast's lines"):
        installation.changes(own)
    for _ in range(2):
        master.adapt(own)
    assert (source / "buildbot.tac").read_text().startswith("basedir = '.'\n")
    assert (source / "own.cfg").read_text().count("exec(") == 1
    assert "own.cfg" in installation.changes(own)


def test_files_of_one_master_are_not_copied(tmp_path):
    for name in ("twistd.log.1", "state.sqlite", "lib/twistd.log", "lib/__pycache__/x", "a.cfg"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert set(installation.contents(tmp_path)) == {"a.cfg", "lib", "lib/twistd.log"}


@pytest.mark.parametrize("name", ["buildbot@.service", "holdfast-site-backup.service"])
def test_unit_runs_only_while_network_file_systems_are_mounted(name):
    assert re.search(r"(?m)^After=.* remote-fs\.target", render.unit(name, site()))
