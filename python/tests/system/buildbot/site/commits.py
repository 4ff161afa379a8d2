"""Runs on each machine: commits to the local PostgreSQL whenever that lets it, and notes when."""

import contextlib
import time
import uuid

import psycopg2

while True:
    with contextlib.suppress(psycopg2.OperationalError, psycopg2.errors.ReadOnlySqlTransaction):
        connection = psycopg2.connect(dbname="buildbot")
        connection.autocommit = True
        cursor = connection.cursor()
        while True:
            cursor.execute("SELECT pg_is_in_recovery()")
            if cursor.fetchone() == (False,):
                mark = uuid.uuid4().hex
                cursor.execute("INSERT INTO audit.commits VALUES (%s)", [mark])
                print(time.time(), mark, flush=True)
            time.sleep(0.25)
    time.sleep(0.5)
