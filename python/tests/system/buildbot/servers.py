"""Database servers for tests: Debian's PostgreSQL and MariaDB, on loopback.

They run as ``nobody`` if the tests run as root, and each keeps its files in its own directory.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
import sqlalchemy as sa

from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.scale import HANG

_numbers = itertools.count(1)


class Server:
    """One database server. Its data survives ``stop`` and ``start``."""

    def __init__(self, directory, port):
        self.directory = directory
        self.port = port
        self._process = None
        self._as_user = {"user": "nobody"} if os.getuid() == 0 else {}
        if self._as_user:
            shutil.chown(directory, "nobody")

    def start(self):
        """Starts it, and waits until it answers."""
        with (self.directory / "server.log").open("a") as log:
            self._process = subprocess.Popen(
                self._command(), stdout=log, stderr=log, cwd=self.directory, **self._as_user
            )
        wait_until(self._answers, lambda: (self.directory / "server.log").read_text()[-4000:])

    def stop(self):
        """Ends all connections and stops."""
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(self.STOP)
            self._process.wait(HANG)

    def create(self):
        """Creates an empty database; returns its name."""
        name = f"buildbot{next(_numbers)}"
        self.execute(self.CREATE.format(name=name))
        return name

    def add_schema(self, _database, upgrade_master):
        """Gives an empty database the tables that the function ``upgrade_master`` makes there."""
        upgrade_master()

    def execute(self, statement, database=None, **values):
        """Runs one statement; returns its rows."""
        url = self.url(database or self.ADMIN)
        engine = sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
        with engine.connect() as conn:
            result = conn.execute(sa.text(statement), values)
            return [tuple(row) for row in result] if result.returns_rows else []

    def buildbot_url(self, database, port=None):
        """The URL for ``master.cfg``."""
        return self.url(database, port) + self.OPTIONS

    def _answers(self):
        try:
            return self.execute("SELECT 1")
        except sa.exc.OperationalError:
            return None

    def _run(self, *command):
        done = subprocess.run(
            command, capture_output=True, text=True, cwd=self.directory, **self._as_user
        )
        assert done.returncode == 0, done.stdout + done.stderr


class PostgreSQL(Server):
    ADMIN = "postgres"
    CREATE = "CREATE DATABASE {name}"
    STOP = signal.SIGINT
    OPTIONS = ""

    def url(self, database, port=None):
        """The URL of a database; ``port`` is that of a proxy."""
        return f"postgresql+psycopg2://buildbot@127.0.0.1:{port or self.port}/{database}"

    def initialize(self):
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
        initdb = shutil.which("initdb") or (found and found[-1])
        if not initdb:
            pytest.skip("PostgreSQL is not installed; Debian has the package postgresql")
        self._programs = Path(initdb).resolve().parent
        self._run(initdb, "-D", "data", "-U", "buildbot", "-A", "trust", "-E", "UTF8", "--no-sync")
        # In a file, so that a benchmark can override it.
        with (self.directory / "data/postgresql.conf").open("a") as settings:
            settings.write("fsync = off\n")

    def add_schema(self, database, upgrade_master):
        """Copies the first result to later databases, which saves a start of Buildbot for each."""
        if (self.directory / "schema").exists():
            self.tool("pg_restore", "--single-transaction", "--dbname", database, "schema")
        else:
            upgrade_master()
            self.tool("pg_dump", "--format=custom", "--file=schema", database)

    def tool(self, name, *arguments):
        """Runs a client program, such as ``pg_dump``, in the server's directory."""
        login = ("-h", "127.0.0.1", "-p", str(self.port), "-U", "buildbot")
        self._run(self._programs / name, *login, *arguments)

    def _command(self):
        settings = ["listen_addresses=127.0.0.1", "unix_socket_directories="]
        settings += ["max_connections=300", "jit=off"]
        options = [word for setting in settings for word in ("-c", setting)]
        return [self._programs / "postgres", "-D", "data", "-p", str(self.port), *options]


class MariaDB(Server):
    ADMIN = "mysql"
    CREATE = "CREATE DATABASE {name} CHARACTER SET utf8 COLLATE utf8_bin"
    STOP = signal.SIGTERM
    # The server has no TLS, for which PyMySQL would load all CA certificates at each connection.
    OPTIONS = "?storage_engine=InnoDB&ssl_disabled=true"

    def url(self, database, port=None):
        """The URL of a database; ``port`` is that of a proxy."""
        return f"mysql+pymysql://root@127.0.0.1:{port or self.port}/{database}"

    def initialize(self):
        self._server = shutil.which("mariadbd", path=f"{os.environ['PATH']}:/usr/sbin")
        if not self._server:
            pytest.skip("MariaDB is not installed; Debian has the package mariadb-server")
        self._run(
            "mariadb-install-db",
            "--no-defaults",
            f"--datadir={self.directory}/data",
            "--auth-root-authentication-method=normal",
        )

    def _command(self):
        return [
            self._server,
            "--no-defaults",
            f"--datadir={self.directory}/data",
            f"--socket={self.directory}/socket",
            "--bind-address=127.0.0.1",
            f"--port={self.port}",
            "--innodb-flush-log-at-trx-commit=2",
        ]


@contextlib.contextmanager
def running(kind):
    """Runs a server of this kind, and removes it afterwards."""
    with tempfile.TemporaryDirectory(prefix="holdfast-sql-") as directory, reserved([0]) as [port]:
        server = kind(Path(directory), port)
        server.initialize()
        try:
            server.start()
            yield server
        finally:
            server.stop()
