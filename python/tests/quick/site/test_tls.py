"""The machines' traffic has TLS."""

# guarantee: site-stays-redundant

from __future__ import annotations

import pytest

from holdfast_site import master, patroni, render, tls
from holdfast_site.errors import InTheWay

from .example import site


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
