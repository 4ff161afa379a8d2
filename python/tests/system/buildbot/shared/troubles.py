"""What administrators and accidents do to a database. Each trouble lasts for a ``with`` block.

The masters use a role that has the name of their database, so the tests' own queries still work.
"""

from __future__ import annotations

import contextlib
import errno
import shutil
import subprocess

import pytest
import sqlalchemy as sa

from tests.system.buildbot.servers import PostgreSQL


def use_own_role(farm):
    role = farm.database
    if isinstance(farm.server, PostgreSQL):
        farm.sql(f"CREATE ROLE {role} LOGIN")
        for kind in ("TABLES", "SEQUENCES"):
            farm.sql(f"GRANT ALL ON ALL {kind} IN SCHEMA public TO {role}")
    else:
        farm.sql(f"CREATE USER {role}@'127.0.0.1'")
        farm.sql(f"GRANT ALL ON {role}.* TO {role}@'127.0.0.1'")
    url = sa.make_url(farm.server.buildbot_url(farm.database)).set(username=role)
    for host in farm.hosts:
        host.write_config(url=str(url))


def statement_timeout(farm, table, seconds):
    if isinstance(farm.server, PostgreSQL):
        return _locked(farm, table, _setting(farm, "statement_timeout", f"{seconds}s"))
    alter = f"ALTER USER {farm.database}@'127.0.0.1' WITH MAX_STATEMENT_TIME"
    return _locked(farm, table, _altered(farm, f"{alter} {seconds}", f"{alter} 0"))


def lock_timeout(farm, table, seconds):
    if isinstance(farm.server, PostgreSQL):
        return _locked(farm, table, _setting(farm, "lock_timeout", f"{seconds}s"))
    alter = "SET GLOBAL lock_wait_timeout ="
    return _locked(farm, table, _altered(farm, f"{alter} {seconds}", f"{alter} DEFAULT"))


def read_only(farm):
    return _setting(farm, "default_transaction_read_only", "on")


def too_many_connections(farm):
    alter = f"ALTER ROLE {farm.database} CONNECTION LIMIT"
    return _altered(farm, f"{alter} 0", f"{alter} -1")


@contextlib.contextmanager
def lost_right(farm, table, right="ALL"):
    farm.sql(f"REVOKE {right} ON {table} FROM {farm.database}")
    try:
        yield
    finally:
        farm.sql(f"GRANT ALL ON {table} TO {farm.database}")


@contextlib.contextmanager
def full_disk(farm, table):
    """Moves a table to a small file system, and fills that."""
    path = farm.server.directory / "small"
    path.mkdir(exist_ok=True)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m", "none", path]).returncode:
        pytest.skip("a full disk needs the right to mount")
    with contextlib.ExitStack() as undo:
        undo.callback(subprocess.run, ["umount", "--lazy", path], check=True)
        shutil.chown(path, path.parent.owner())
        farm.sql(f"CREATE TABLESPACE small LOCATION '{path}'")
        undo.callback(farm.sql, "DROP TABLESPACE small")
        # With this fill factor, a new row soon needs a new page.
        farm.sql(f"ALTER TABLE {table} SET TABLESPACE small, SET (fillfactor = 10)")
        undo.callback(farm.sql, f"ALTER TABLE {table} SET TABLESPACE pg_default")
        undo.callback((path / "filler").unlink)
        with pytest.raises(OSError, match=f"Errno {errno.ENOSPC}"):
            (path / "filler").write_bytes(bytes(32 << 20))
        yield


def _setting(farm, name, value):
    alter = f"ALTER ROLE {farm.database}"
    return _altered(farm, f"{alter} SET {name} = '{value}'", f"{alter} RESET {name}")


@contextlib.contextmanager
def _altered(farm, alter, undo):
    """Changes a setting, and ends the masters' sessions, because only new ones get it."""
    role = farm.database
    end = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'"
    farm.sql(alter)
    try:
        farm.sql(end if isinstance(farm.server, PostgreSQL) else f"KILL USER {role}")
        yield
    finally:
        farm.sql(undo)


@contextlib.contextmanager
def _locked(farm, table, setting):
    engine = sa.create_engine(farm.server.url(farm.database), poolclass=sa.NullPool)
    mode = "" if isinstance(farm.server, PostgreSQL) else "WRITE"
    with setting, engine.connect() as conn:
        conn.exec_driver_sql(f"LOCK TABLE {table} {mode}")
        yield
