"""A mistake in ``site.conf`` is named before anything changes."""

# guarantee: site-stays-redundant

from __future__ import annotations

import dataclasses
import re

import pytest

from holdfast_site import directory, host
from holdfast_site.errors import Mistake

from .example import TEXT, edited, site


def test_comments_show_the_defaults():
    shown = site(re.sub(r"(?m)^#(?=\w+ =)", "", TEXT)).settings
    assert shown.inner_ports == site().settings.inner_ports
    assert dataclasses.replace(shown, named_inner_ports={}) == site().settings


def test_file_as_people_save_it(tmp_path):
    text = TEXT.replace("#backups = /var/backups/holdfast-site", "backups = /mnt/nas ; NFS")
    text = text.replace("#backups_kept = 7", " backups_kept = 30").replace("\n", "\r\n")
    (tmp_path / "site.conf").write_bytes(b"\xef\xbb\xbf" + f"{text}# caf\xe9".encode("latin-1"))
    assert directory.read_settings(tmp_path) == site(backups="/mnt/nas", backups_kept=30).settings


def test_values_at_their_limits():
    found = site(router_id=255, web_port=65535, backups_kept=1, masters="CI-1, ci-3").settings
    assert (found.router_id, found.web_port, found.masters) == (255, 65535, ["ci-1", "ci-3"])


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"address": "10.0.0.10"}, "with its prefix"),
        ({"address": "10.0.0.2/24"}, "address 10.0.0.2 is used twice"),
        ({"ci-2": "10.0.0.256"}, "ci-2 = 10.0.0.256"),
        ({"router_id": 256}, "from 1 to 255"),
        ({"web_port": 65536}, "from 1 to 65535"),
        ({"web_port": 8011}, "port 8011 is used twice"),
        ({"web_port": 7483}, "port 7483 is used twice"),
        ({"pb": 8008}, "port 8008 is used twice"),
        ({"backups_kept": 0}, "backups_kept = 0"),
        ({"backups": "here"}, "absolute"),
        ({"has_firewall": "maybe"}, "yes or no"),
        ({"workers_tls": "yes"}, "need a certificate"),
        ({"masters": "ci-1 ci-1"}, "at least 2"),
        ({"masters": "ci-1 ci-4"}, "unknown machine 'ci-4'"),
        ({"database": "postgresql://ci:secret@db/ci"}, "secrets/pgpass"),
        ({"database": "postgresql://ci@db/ci?password=secret"}, "secrets/pgpass"),
        ({"database": "postgresql://ci@db/ci?a='"}, "must look like"),
    ],
)
def test_wrong_value_is_named(values, said):
    with pytest.raises(Mistake, match=re.escape(said)) as refused:
        site(**values)
    assert not re.search(r"secret\b", str(refused.value))


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("#web_port", "webport", "did you mean web_port?"),
        ("[site]", "[sites]", "unknown section"),
        ("\naddress =", "\n#", "needs address"),
        ("ci-3 =", "#", "at least 3"),
        ("ci-3 =", "ci-2 =", "already exists"),
        ("ci-3 =", "ci 3 =", "not a host name"),
    ],
)
def test_wrong_line_is_named(old, new, said):
    with pytest.raises(Mistake, match=re.escape(said)):
        site(TEXT.replace(old, new))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *((key, 30) for key in ("router_id", "workers_port", "web_port")),
        *((key, 30) for key in ("backups_kept", "workers_min", "idle_minutes_max")),
        ("workers_min", 0),
        ("backups", "/mnt/nas"),
    ],
)
def test_appended_setting_counts_with_a_warning(key, value):
    found = site(f"{TEXT}{key} = {value}\n").settings
    assert found == site(**{key: value}).settings
    assert found.warnings == [f"{key} counts, but belongs in [site], above [inner_ports]"]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("backup_kept = 30", "not a protocol of Buildbot; did you mean backups_kept?"),
        ("backups_kept = 30", "ignored: [site] sets it too"),
        ("router_id = 300", "ignored: router_id = 300: expected a number from 1 to 255"),
    ],
)
def test_appended_line_that_cannot_count_is_named_and_fails_no_backup(line, said):
    found = site(f"{edited(backups_kept=9)}msgpack_experimental_v7 = 9987\n{line}\n").settings
    assert (found.backups_kept, found.router_id) == (9, 89)
    assert [one.partition("] is ")[2] for one in found.warnings] == [said]


def test_digest_of_the_settings_is_that_of_0_5_0():
    assert host.digest_of(repr(site().settings)).startswith("91b5636a81175bff")
