"""A second run replaces no secret, and a failed backup destroys no earlier one."""

# guarantee: site-stays-redundant

from __future__ import annotations

import os
import shutil
from types import SimpleNamespace

import pytest

from holdfast_site import backup, directory, master
from holdfast_site.errors import Failure, InTheWay

from .example import TEXT, site

LAST = "2020-01-01T000000Z-ci-1"


@pytest.fixture
def founded(tmp_path):
    """A site with one backup of five bytes, which is all that it keeps."""
    files = {"site/site.conf": TEXT, "site/secrets/ci.credential": "", f"kept/{LAST}/dump": "whole"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return site(path=tmp_path / "site", backups=tmp_path / "kept", backups_kept=1)


def test_secrets_are_made_only_once(founded):
    with pytest.raises(InTheWay, match="exists already"):
        directory.make_secrets(founded.path)


@pytest.mark.parametrize(("free", "said"), [(10, "no primary"), (9, "less free space")])
def test_failed_backup_keeps_the_last_one(founded, tmp_path, monkeypatch, free, said):
    (tmp_path / "pg_dump").write_text("#!/bin/sh\n: >$3; echo no primary; exit 1\n")
    (tmp_path / "pg_dump").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    with pytest.raises(Failure, match=said):
        backup.take(founded)
    assert [one.name for one in (tmp_path / "kept").rglob("*")] == [LAST, "dump"]


def test_backup_replaces_the_oldest_and_is_refused_once_damaged(founded, tmp_path, monkeypatch):
    programs = {"pg_dump": "echo rows >$3", "pg_restore": "", "holdfast": "", "tar": "", "sync": ""}
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(master, "DIRECTORY", tmp_path / "master")
    (tmp_path / "kept/2019-01-01T000000Z-ci-1").mkdir()
    keeping_two = site(path=founded.path, backups=tmp_path / "kept", backups_kept=2)
    with pytest.raises(FileNotFoundError, match="master"):
        backup.take(keeping_two)
    master.DIRECTORY.mkdir()
    (founded.path / "linked").symlink_to("site.conf")
    (founded.path / "dangling").symlink_to("nothing")
    backup.take(keeping_two)
    before, new = sorted((tmp_path / "kept").iterdir())
    assert before.name == LAST
    backup.verify(new)
    assert (new / "site/linked").read_text() == TEXT
    (new / backup.DUMP).write_text("row")
    with pytest.raises(Failure, match="is damaged"):
        backup.verify(new)


def test_only_this_machines_finished_backups_count(tmp_path):
    own = ["1970-01-02T000000Z-ci-1", "1970-01-01T000001Z-ci-1"]
    for name in (*own, "1970-01-03T000000Z-ci-2", ".unfinished-ci-1", "keptZ-ci-1"):
        (tmp_path / name).mkdir()
    found = backup.taken(tmp_path, "ci-1")
    assert [(at, one.name) for at, one in found.items()] == [(1, own[1]), (86400, own[0])]
