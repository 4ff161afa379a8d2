"""A small checkout in which the scripts' own commands run."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.scale import NEVER


class Checkout:
    def __init__(self, root):
        self.root = root
        self.environment = {
            **{name: value for name, value in os.environ.items() if "HOLDFAST" not in name},
            "CARGO_TARGET_DIR": "target",
            "HOLDFAST_RUN": str(root / "run"),
        }
        files = ("phases", "plan", "inventory", "results", "skips", "left-out")
        self.write({f"run/{name}": "" for name in files})

    def write(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def read(self, name):
        return (self.root / name).read_text()

    def results(self, *results):
        """Sets the results of the run, each as (test, outcome[, seconds[, reason]])."""
        rows = [dict(zip(("test", "outcome", "seconds", "reason"), one)) for one in results]
        self.write({"run/results": "".join(json.dumps(row) + "\n" for row in rows)})

    def run(self, *command, code=0, **variables):
        done = subprocess.run(
            command,
            cwd=self.root,
            env={**self.environment, **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=NEVER,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def commit(self, path):
        """Makes it a git repository with one commit."""
        git = "git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false"
        self.run("sh", "-c", f"git init && git add {path} && {git} commit -m first")

    def checks(self, *arguments, **more):
        return self.run(sys.executable, ROOT / "scripts/dev/lib/run_checks.py", *arguments, **more)


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)
