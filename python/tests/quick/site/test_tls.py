"""The machines' traffic has TLS."""

# guarantee: site-stays-redundant

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast_site import inner_tls, master, patroni, proxy, render, tls, verdict
from holdfast_site.errors import InTheWay
from tests.support.checkout import ROOT

from .example import site
from .test_plan import configure, plan

HTTPS = {"certificate": ROOT / "python/tests/support/certificates/node.pem"}
TURN = "Reload haproxy, to reach the masters with TLS"


def test_new_site_requires_tls_from_the_start(machine):
    assert "sslmode=require" in tls.SERVICE_FILE.read_text()
    assert tls.CERTIFICATE.stat().st_mode & 0o77 == 0
    assert "'&service=holdfast-site'" in master.LINES.read_text()
    assert f"['PGSYSCONFDIR'] = '{tls.SERVICE_FILE.parent}'\n" in master.LINES.read_text()
    assert machine.variables["PGSERVICE"] == tls.SERVICE


def test_database_of_the_site_keeps_its_own_url():
    lines = render.master_lines(site(database="postgresql://ci@db/ci?sslmode=disable"))
    assert [lines.count(one) for one in ("sslmode", "service=", "PGSYSCONFDIR")] == [1, 0, 0]


@pytest.mark.parametrize("is_half_way", [False, True])
def test_site_whose_database_takes_plain_text_is_refused_unchanged(machine, is_half_way):
    if is_half_way:
        tls.SERVICE_FILE.write_text("[holdfast-site]\nsslmode=prefer\n")
    else:
        tls.SERVICE_FILE.unlink()
        machine.put(patroni.DIRECTORY, {"patroni.yml": "pg_hba: [host all all samenet md5]"})
    with pytest.raises(InTheWay, match=r"install 0\.13\.0"):
        machine.up()
    assert not machine.acts


def test_machine_keeps_the_certificate_of_its_site_across_a_new_seed(machine, monkeypatch):
    first = inner_tls.FOR_PATRONI.read_text()
    monkeypatch.setattr(inner_tls, "certificate", lambda _seed: "of a new seed")
    machine.lose_disk()
    machine.up()
    for path in (inner_tls.FOR_PATRONI, inner_tls.FOR_PROXY, inner_tls.FOR_MASTER):
        assert (path.read_text(), path.stat().st_mode & 0o77) == (first, 0)


def test_check_names_certificates_that_differ(machine):
    def problems(*others):
        own = machine.report()
        reports = {f"ci-{n}": replace(own, inner_certificate=x) for n, x in enumerate(others, 2)}
        seen = verdict.Facts(0, {"ci-1": own, **reports}, None, {}, "")
        return [
            x for x in verdict.problems(machine.site.settings, seen) if x.check == "certificate"
        ]

    assert not problems(inner_tls.digest(machine.site), "")
    assert problems("other")


@pytest.mark.parametrize("has_pasted_lines", [False, True])
def test_new_proxy_passes_https_on_with_tls(new, has_pasted_lines):
    configure(new, **HTTPS)
    new.edit({"master.cfg": "holdfast_site(util.Holdfast())" * has_pasted_lines})
    new.found()
    assert ("10.0.0.2:7483 ssl" in proxy.FILE.read_text()) is not has_pasted_lines


def test_running_proxy_turns_to_tls_once_all_masters_offer_it(machine, monkeypatch):
    def notes():
        return " ".join(verdict.notes(verdict.Facts(0, {"ci-1": machine.report()}, None, {}, "")))

    configure(machine, **HTTPS)
    machine.with_tls = ["10.0.0.1", "10.0.0.2"]
    machine.up()
    assert "10.0.0.2:8011" in proxy.FILE.read_text()
    assert "on ci-1 reaches the masters without TLS" in notes()
    machine.with_tls.append("10.0.0.3")
    assert not machine.report().is_unfinished
    assert plan(machine) == [TURN]
    monkeypatch.setattr(proxy, "workers", lambda _port: [99])
    assert plan(machine) == ["Nothing to change."]
    machine.up(cut_builds=True)
    assert "systemctl restart haproxy" in machine.acts
    machine.with_tls.clear()
    assert plan(machine) == ["Nothing to change."]
    assert ":8011" not in proxy.FILE.read_text()
    assert not notes()
