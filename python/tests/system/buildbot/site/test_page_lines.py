"""D17: the page's commands can be repeated, and a failed backup destroys no earlier one."""

from __future__ import annotations

import subprocess

from . import page


def run(heading, path, others):
    """Runs a section's first block as a person would, with functions for ``others``' programs."""
    (path / "secrets").mkdir(exist_ok=True)
    script = f"{others}\n{page.blocks(heading)[0][1]}"
    status = subprocess.run(["bash", "-c", script], cwd=path, check=False).returncode
    return status, {one.name: one.read_text() for one in (path / "secrets").iterdir()}


def test_second_run_keeps_the_passwords(tmp_path):
    first, second = (run("3. The database", tmp_path, "scp() { :; }") for _ in range(2))
    assert set(first[1]) == {"passwords.yml", "pgpass"}
    assert first == second


def test_failed_dump_keeps_the_last_one_and_fails(tmp_path):
    good, bad = (
        run("Backups", tmp_path, f"holdfast() {{ :; }}; runuser() {{ {dump}; }}")
        for dump in ("echo whole", "false")
    )
    assert good == (0, {"buildbot.dump": "whole\n"})
    assert (bad[0], bad[1]["buildbot.dump"]) == (1, "whole\n")
