"""Fills a database with the pushes of an old site, on SQLite or PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from buildbot.util.sautils import hash_columns

LONG_AGO = 1_500_000_000
MASTER = WORKER = 90
"""The ids of those that ran the old builds."""
STRIDE = 1000
"""A request and its build have the id of their push times this, plus their place in the push."""
Run = Callable[[str], Any]


def add_pushes(
    run: Run,
    pushes: range,
    builders: Sequence[str] = (),
    waiting: str | None = None,
    at: int = LONG_AGO,
) -> None:
    """Adds pushes with these ids, which all ``builders`` have built.

    Without builders, each push has one of its own. The builder ``waiting`` has an open request in
    each push.
    """
    names = [*(builders or (f"former-{n}" for n in pushes)), *filter(None, [waiting])]
    values = ", ".join(f"('{one}', '{hash_columns(one)}')" for one in names)
    for rows in (
        f"builders (name, name_hash) values {values}",
        f"masters values ({MASTER}, 'former', 'former', 0, 0)",
        f"workers (id, name, info) values ({WORKER}, 'former', '{{}}')",
    ):
        run(f"insert into {rows} on conflict do nothing")
    run(f"""create table pushes as with recursive p(n) as (
        select {pushes[0]} union all select n + 1 from p where n < {pushes[-1]}) select n from p""")

    def add(table: str, source: str = "pushes", /, **columns: object) -> None:
        fields = ", ".join(map(str, columns.values()))
        run(f"insert into {table} ({', '.join(columns)}) select {fields} from {source}")

    stamp = {"branch": "'old'", "revision": "'old-' || n", "repository": "''"}
    add("sourcestamps", id="n", ss_hash="'old-' || n", created_at=at, **stamp)
    change = {"author": "'ann'", "comments": "'old'", "when_timestamp": at, **stamp}
    parent = f"nullif(n, {pushes[0]}) - 1"
    add("changes", changeid="n", sourcestampid="n", parent_changeids=parent, **change)
    add("change_files", changeid="n", filename="'file'")
    ended = {"submitted_at": at, "complete": 1, "complete_at": at, "results": 0}
    unended = {"submitted_at": at, "complete": 0, "results": -1}
    add("buildsets", id="n", reason="'old'", **(unended if waiting else ended))
    add("buildset_sourcestamps", id="n", buildsetid="n", sourcestampid="n")
    add("buildset_properties", buildsetid="n", property_name="'p'", property_value="""'[1, "s"]'""")
    request = {"buildsetid": "n", "builderid": "id", "priority": 0, "waited_for": 0}
    for place, name in enumerate([f"'{one}'" for one in builders] or ["'former-' || n"], 1):
        source = f"pushes join builders on name = {name}"
        add("buildrequests", source, id=f"n * {STRIDE} + {place}", **request, **ended)
    built = "pushes join buildrequests on buildsetid = n"
    add("buildrequest_claims", built, brid="id", masterid=MASTER, claimed_at=at)
    build = {"builderid": "builderid", "workerid": WORKER, "masterid": MASTER, "number": "n"}
    times = {"started_at": at, "complete_at": at, "results": 0, "state_string": "'done'"}
    add("builds", built, id="id", buildrequestid="id", locks_duration_s=0, **build, **times)
    add("steps", built, id="id", buildid="id", number=0, name="'s'", urls_json="'[]'", **times)
    for name in ("buildername", "got_revision", "scheduler"):
        add("build_properties", built, buildid="id", name=f"'{name}'", value="'1'", source="'old'")
    if waiting:
        source = f"pushes join builders on name = '{waiting}'"
        add("buildrequests", source, id=f"n * {STRIDE}", **request, **unended)
    run("drop table pushes")
