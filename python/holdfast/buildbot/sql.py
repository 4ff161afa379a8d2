"""Moving state between Buildbot's SQL database and a cluster.

``python -m holdfast.buildbot.sql read URL`` writes the rows of a database to stdout, in the format
of ``holdfast state export``; ``write URL`` reads such a file from stdin. ``holdfast state
import --from-buildbot-sql URL`` and ``holdfast state export --to-buildbot-sql URL`` run this.

Masters, change sources, objects and their state move with their ids. Claims and the active flags
do not, because they belong to running masters. Builds, changes and all other tables stay.

Errors are printed as the command ``holdfast`` prints them.
"""

from __future__ import annotations

import argparse
import json
import sys
from typing import BinaryIO

from holdfast.buildbot.export.connection import SqlError, connect
from holdfast.buildbot.export.file import BadExportError, Head, Reader, Writer
from holdfast.buildbot.export.tables import RowWriter, read_rows

__all__ = ["CLUSTER_ID", "RowWriter", "SqlError", "connect", "main", "read", "read_rows", "write"]

CLUSTER_ID = "buildbot-sql"
"""The cluster id used in an export from a database."""


def read(url: str, out: BinaryIO) -> None:
    """Writes the rows of a database as an export; raises ``SqlError``. Blocks."""
    writer = Writer(out, Head(CLUSTER_ID, "default", 0))
    with connect(url, to_write=False) as connection:
        for row in read_rows(connection):
            writer.row(row)
    writer.end()


def write(url: str, source: BinaryIO, *, overwrite: bool) -> RowWriter:
    """Imports an export into a database atomically; raises ``SqlError``. Blocks."""
    try:
        with connect(url, to_write=True) as connection:
            writer = RowWriter(connection, overwrite=overwrite)
            for line, row in Reader(source):
                writer.write(line, row)
            writer.end()
    except BadExportError as bad:
        raise SqlError(
            "bad-export",
            f"line {bad.line} of the export cannot be used",
            bad.what,
            "nothing was written; export again, or restore the file",
        ) from None
    return writer


def main(arguments: list[str] | None = None) -> int:
    """Runs the command line; returns its exit code."""
    parser = argparse.ArgumentParser(prog="python -m holdfast.buildbot.sql", description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    for verb in ("read", "write"):
        verbs.add_parser(verb).add_argument("url")
    verbs.choices["write"].add_argument("--overwrite", action="store_true")
    args = parser.parse_args(arguments)
    try:
        if args.verb == "read":
            read(args.url, sys.stdout.buffer)
        else:
            done = write(args.url, sys.stdin.buffer, overwrite=args.overwrite)
            lost = {"ungrouped": done.ungrouped, "unexpiring": done.unexpiring}
            print(json.dumps({"written": done.written, **lost}))
    except SqlError as error:
        print(error.text(), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
