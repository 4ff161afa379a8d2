"""Simulated machines for the tests of one file. Their disks stay in pytest's directory."""

from __future__ import annotations

import importlib
import os

import pytest

from .rig import running

# Importing this part of Patroni changes the umask, which all other tests would inherit.
_umask = os.umask(0o022)
importlib.import_module("patroni.file_perm")
os.umask(_umask)


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    with running(tmp_path_factory.mktemp("machines")) as rig:
        yield rig
