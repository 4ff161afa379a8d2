"""Two real Patronis, each with its PostgreSQL, on loopback."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import patroni
import psycopg2

from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.scale import HANG

# PostgreSQL does not run as root, and a real other user may not be able to read this interpreter.
_AS_USER = ["unshare", "--map-user=nobody", "--map-group=nogroup"] if os.getuid() == 0 else []


class Patroni:
    """One member. It runs the copy of Patroni in ``directory``."""

    def __init__(self, name, directory, endpoints, api_port, port):
        self._port, self._log = port, directory / f"{name}.log"
        config = {
            "name": name,
            "scope": "db",
            "holdfast": {"endpoints": endpoints},
            "restapi": _listening(api_port),
            "postgresql": {
                **_listening(port),
                "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin"))),
                "data_dir": str(directory / name),
                "pgpass": str(directory / f"{name}.pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "basebackup": {"checkpoint": "fast"},
            },
            "bootstrap": {"initdb": ["no-sync", {"auth": "trust"}], "dcs": {"loop_wait": 1}},
        }
        (directory / f"{name}.yml").write_text(json.dumps(config))
        with self._log.open("w") as log:
            command = [*_AS_USER, sys.executable, "-m", "patroni", f"{name}.yml"]
            self._process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)

    def stop(self):
        self._process.terminate()
        self._process.wait(HANG)

    def wait_for(self, statements):
        """Repeats statements until they succeed and return a true value."""

        def is_true():
            with contextlib.suppress(psycopg2.Error):
                connection = psycopg2.connect(host="127.0.0.1", port=self._port, user="postgres")
                with contextlib.closing(connection), connection, connection.cursor() as cursor:
                    cursor.execute(statements)
                    return cursor.fetchone()[0]
            return False

        wait_until(is_true, lambda: self._log.read_text()[-4000:])


def _listening(port):
    return dict.fromkeys(["listen", "connect_address"], f"127.0.0.1:{port}")


@contextlib.contextmanager
def primary_and_replica(endpoints):
    """Yields both when the replica has the table ``marks``, with one row."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-sql-")))
        ports = stack.enter_context(reserved(range(4)))
        shutil.copytree(Path(patroni.__file__).parent, directory / "patroni")
        install = [sys.executable, "-m", "holdfast.patroni", "install"]
        subprocess.run(install, cwd=directory, check=True, timeout=HANG)
        primary = Patroni("a", directory, endpoints, *ports[:2])
        stack.callback(primary.stop)
        primary.wait_for("CREATE TABLE marks AS SELECT 1 AS n; SELECT true")
        replica = Patroni("b", directory, endpoints, *ports[2:])
        stack.callback(replica.stop)
        replica.wait_for("SELECT count(*) FROM marks")
        yield primary, replica
