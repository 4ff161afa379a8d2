"""Retries skipped changes and forgets retired masters, on a database that masters share.

The masters may keep running. Exit codes: 0 done, 1 failed or nothing matches, 2 usage.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace

import sqlalchemy as sa
from buildbot.db.model import Model

from holdfast.buildbot.export.connection import SqlError, connect
from holdfast.buildbot.shared.database.configured import Bookkeeping, Configured
from holdfast.buildbot.shared.database.rows import CLASS_NAME, Rows
from holdfast.buildbot.shared.database.skipped import Skip, Subject

_PROGRAM = "python -m holdfast.buildbot.admin"


def main(arguments: list[str] | None = None) -> int:
    """Runs the command line; returns its exit code."""
    parser = _parser()
    args = parser.parse_args(arguments)
    if args.verb in ("retry", "dismiss") and args.all == bool(args.changes):
        parser.error(f"{args.verb} needs either the ids of changes or --all")
    try:
        with connect(args.url, to_write=args.verb not in ("skipped", "masters")) as conn:
            lines = args.run(conn, _open(conn), args)
    except SqlError as error:
        print(error.text(), file=sys.stderr)
        return 1
    for line in lines:
        # Errors may quote a commit message, which must not steer the terminal.
        print("".join(one if one.isprintable() else ascii(one)[1:-1] for one in line))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=_PROGRAM, description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    for name, run, text in (
        ("skipped", _list_skipped, "list the changes that schedulers have skipped"),
        ("retry", _retry, "give skipped changes to their schedulers again"),
        ("dismiss", _dismiss, "remove skipped changes from the list, without a build"),
        ("masters", _list_masters, "list the masters for which changes and reports wait"),
        ("forget", _forget, "stop keeping changes and reports for a retired master"),
    ):
        verb = verbs.add_parser(name, help=text, description=text)
        verb.set_defaults(run=run)
        verb.add_argument("url", metavar="URL", help="the value of c['db']['db_url']")
        if run in (_retry, _dismiss):
            verb.add_argument("changes", metavar="CHANGE", nargs="*", help="7 or changes/7")
            verb.add_argument("--all", action="store_true", help="all skipped changes")
            verb.add_argument("--scheduler", metavar="NAME", help="only for this scheduler")
        if run is _forget:
            verb.add_argument("name", metavar="NAME", help="the master's HOST:DIRECTORY")
    return parser


def _open(conn: sa.Connection) -> Bookkeeping:
    objects, db = Model.objects.c, SimpleNamespace(model=Model)
    query = sa.select(objects.name, objects.id).where(objects.class_name == CLASS_NAME)
    ids = dict(conn.execute(query).all())
    if "members" not in ids:
        raise SqlError(
            "buildbot-database",
            "the database has no rows of the plug-in",
            "no master has run on it with database='shared'",
            "give what c['db']['db_url'] says",
        )
    # A database of 0.3.0 has no object for skipped changes. No row has the object 0.
    names = ("wants", "members", "ledgers", "marks", "skipped")
    return Bookkeeping(db, *(Rows(db, ids.get(name, 0)) for name in names))


def _list_skipped(conn: sa.Connection, books: Bookkeeping, _args: argparse.Namespace) -> list[str]:
    rows = []
    for name, text in sorted(books.skipped.all(conn).items()):
        skip = Skip.parse(text)
        state = "retrying" if skip.is_due else "skipped"
        rows.append((Subject.parse(name).path, skip.scheduler, state, skip.error))
    return _table(("CHANGE", "SCHEDULER", "STATE", "ERROR"), rows)


def _retry(conn: sa.Connection, books: Bookkeeping, args: argparse.Namespace) -> list[str]:
    lines = []
    for subject, text in _chosen(conn, books, args).items():
        skip = replace(Skip.parse(text), is_due=True)
        if books.skipped.swap(conn, subject.name, text, skip.text):
            lines.append(f"{skip.scheduler} will get {subject.path} again")
    return lines


def _dismiss(conn: sa.Connection, books: Bookkeeping, args: argparse.Namespace) -> list[str]:
    lines = []
    for subject, text in _chosen(conn, books, args).items():
        books.skipped.delete(conn, subject.name)
        lines.append(f"dismissed {subject.path} for {Skip.parse(text).scheduler}")
    return lines


def _chosen(
    conn: sa.Connection, books: Bookkeeping, args: argparse.Namespace
) -> dict[Subject, str]:
    paths = {one if "/" in one else f"changes/{one}" for one in args.changes}
    chosen = {
        Subject.parse(name): text
        for name, text in sorted(books.skipped.all(conn).items())
        if args.all or Subject.parse(name).path in paths
        if args.scheduler in (None, Skip.parse(text).scheduler)
    }
    missing = sorted(paths - {subject.path for subject in chosen})
    if missing or not chosen:
        named = "" if args.scheduler is None else f" named {args.scheduler!r}"
        raise SqlError(
            "absent",
            "nothing was changed",
            f"no scheduler{named} has skipped {', '.join(missing) or 'a change'}",
            f"list the skipped changes: {_PROGRAM} skipped URL",
        )
    return chosen


def _list_masters(conn: sa.Connection, books: Bookkeeping, _args: argparse.Namespace) -> list[str]:
    members, rows = books.member_ids(conn), []
    for name, (masterid, row) in sorted(_masters(conn, books).items()):
        state = "running" if masterid in members else "stopped"
        seen = time.strftime("%Y-%m-%d", time.gmtime(row.at))
        reporters = {objectid for objectid, _ in row.reporters}
        rows.append((name, state, seen, str(len(row.schedulers)), str(len(reporters))))
    return _table(("MASTER", "STATE", "LAST SEEN", "SCHEDULERS", "REPORTERS"), rows)


def _forget(conn: sa.Connection, books: Bookkeeping, args: argparse.Namespace) -> list[str]:
    masters, failed = _masters(conn, books), f"cannot forget {args.name!r}"
    if args.name not in masters:
        cause = "nothing is kept for a master of this name"
        raise SqlError("absent", failed, cause, f"list the masters: {_PROGRAM} masters URL")
    masterid, _ = masters[args.name]
    if masterid in books.member_ids(conn):
        raise SqlError(
            "in-use",
            failed,
            "it is running, or it has died and no master has taken over its builds yet",
            "stop it, or let another master run for lease + build_grace seconds",
        )
    books.forget(conn, masterid)
    return [f"forgot {args.name}"]


def _masters(conn: sa.Connection, books: Bookkeeping) -> dict[str, tuple[int, Configured]]:
    texts = books.configured.all(conn)
    return {
        name: (id_, Configured.parse(texts[str(id_)]))
        for id_, name in conn.execute(sa.select(Model.masters.c.id, Model.masters.c.name))
        if str(id_) in texts
    }


def _table(header: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(header, *rows)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in (header, *rows)]


if __name__ == "__main__":
    sys.exit(main())
