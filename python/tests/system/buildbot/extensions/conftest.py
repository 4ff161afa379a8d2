"""Runs :mod:`.forks` beside a node, in a network that reaches nothing else."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import sqlalchemy as sa
from buildbot.db.model import Model

from tests.support.checkout import ROOT
from tests.support.cluster import Cluster, data_directory, run_cluster

from ..servers import PostgreSQL, running
from ..site.machines import switch
from .layouts import SETTINGS, STOCK


class LoneNode(Cluster):
    """Starts without a client, whose thread stays in the network in which it first ran."""

    def form(self):
        self._spawn(0, self._first_verb(0))
        self._wait_until_ready(0)


class Trials(contextlib.ExitStack):
    """Starts the program of each layout, and PostgreSQL, at their first use."""

    def __init__(self, node, directory):
        super().__init__()
        self._node, self._directory, self._programs = node, directory, {}
        _create_tables(f"sqlite:///{directory}/state.sqlite")

    def ask(self, layout, **request):
        if layout not in self._programs:
            self._programs[layout] = self._start(layout)
        program = self._programs[layout]
        print(json.dumps(request), file=program.stdin, flush=True)
        return json.loads(program.stdout.readline())

    def errors(self, layout, test, *, on_stock=False):
        """Runs a test on the layout's kind of database. Prints its log if it fails."""
        with tempfile.TemporaryDirectory(dir=self._directory) as folder:
            url = self._database(layout, folder)
            errors = self.ask(STOCK if on_stock else layout, test=test, folder=folder, url=url)
            if errors:
                log = Path(folder, "log").read_text(errors="replace")
                print(f"--- {test}, {STOCK if on_stock else layout}\n{log[-8000:]}", *errors)
        return errors

    def _start(self, layout):
        env = {name: one for name, one in os.environ.items() if "_proxy" not in name.lower()}
        env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
        env["PYTHONPATH"] = str(ROOT / "python")
        command = [sys.executable, "-m", f"{__package__}.forks", layout, self._node]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        return self.enter_context(subprocess.Popen(command, env=env, **pipes))

    def _database(self, layout, folder):
        if SETTINGS.get(layout, {}).get("database") != "shared":
            return f"sqlite:///{shutil.copy(self._directory / 'state.sqlite', folder)}"
        self._server.execute("DROP DATABASE IF EXISTS trial WITH (FORCE)")
        self._server.execute("CREATE DATABASE trial")
        return self._server.url("trial")

    @functools.cached_property
    def _server(self):
        server = self.enter_context(running(PostgreSQL))
        _create_tables(server.url("template1"))
        return server


def _create_tables(url):
    with sa.create_engine(url, poolclass=sa.NullPool).begin() as conn:
        Model.metadata.create_all(conn)
        conn.exec_driver_sql("CREATE TABLE alembic_version AS SELECT 'any' AS version_num")


@pytest.fixture(scope="module")
def trials():
    if os.getuid() != 0:
        pytest.skip("a network namespace needs root")
    # Buildbot's tests listen on all addresses.
    with (
        switch(),
        run_cluster(1, kind=LoneNode) as cluster,
        data_directory() as directory,
        Trials(cluster.text, directory) as made,
    ):
        yield made
