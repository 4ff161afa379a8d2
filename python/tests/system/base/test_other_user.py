"""A node refuses another user of its machine, and the client does not retry."""

# guarantee: only-its-own-user

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.scale import HANG

# The user keeps the right to read this interpreter's files.
AS_OTHER = [
    *("setpriv", "--reuid=61002", "--inh-caps=+dac_read_search"),
    "--ambient-caps=+dac_read_search",
]
CALLS = """
import sys, holdfast
with holdfast.Client(sys.argv[1:], deadline=3600) as client:
    for call in (
        lambda: client.state.get_object_id("demo", "cli"),
        lambda: client.cluster.members(),
        lambda: client.standby("git", "a").run(print),
    ):
        try:
            call()
        except holdfast.AccessDenied as error:
            print(error.reason, error)
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can change users")
def test_each_call_fails_at_once_and_names_the_user(cluster):
    command = [*AS_OTHER, sys.executable, "-c", CALLS, *cluster.direct]
    said = subprocess.check_output(command, text=True, timeout=HANG).splitlines()
    assert len(said) == 3
    assert all(line.startswith("FOREIGN_USER") and "user 61002" in line for line in said)
