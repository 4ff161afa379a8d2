"""No statement of a build or of an idle master reads more if the history is ten times as long.

The statements are recorded once, and run again before and after older history is added.
"""

# guarantee: large-sites

from __future__ import annotations

import json
import uuid
from typing import Any

import pytest
import sqlalchemy as sa

from tests.support.buildbot.history import add_pushes
from tests.support.cluster import wait_until
from tests.support.scale import report, scale

from ..supervised.rig import SUCCESS, Rig
from . import recorder

PUSHES = scale(5000, 1100)
"""More than the 1,000 that the search for a blame list may read."""
OPEN = 20
CONFIG = f"""
import {recorder.__name__} as recorder
recorder.install(os.path.dirname(basedir))
site['builders'][0].locks = [util.HoldfastLock('lock').access('exclusive')]
"""
SETUPS = [
    pytest.param({"standby": True}, id="standby"),
    pytest.param(None, id="supervised"),
    pytest.param({"share": ["git"]}, id="separate", marks=pytest.mark.full),
    pytest.param({"database": "shared"}, id="shared", marks=pytest.mark.full),
    pytest.param(
        {"database": "shared", "standby": True}, id="shared-standby", marks=pytest.mark.full
    ),
]


def add_history(engine: sa.Engine, pushes: range, waiting: str | None = None) -> None:
    """One push in ten has a builder of its own."""
    with engine.begin() as conn:
        run, tenth = conn.exec_driver_sql, len(pushes) // 10
        add_pushes(run, pushes[:tenth])
        add_pushes(run, pushes[tenth:], ["quick", "long"], waiting)
        if engine.name == "postgresql":
            tables = "sourcestamps buildsets buildset_sourcestamps buildrequests builds steps"
            for table, key in {
                **dict.fromkeys(tables.split(), "id"),
                "changes": "changeid",
            }.items():
                run(f"select setval('{table}_{key}_seq', max({key})) from {table}")


def analyze(engine: sa.Engine) -> None:
    with engine.begin() as conn:
        conn.exec_driver_sql("analyze")


def rows_in(plan: dict[str, Any]) -> int:
    rows = sum(count for key, count in plan.items() if key.startswith(("Actual Rows", "Rows Rem")))
    return rows * plan["Actual Loops"] + sum(map(rows_in, plan.get("Plans", [])))


def costs(engine: sa.Engine, statements: dict[str, str]) -> list[int]:
    """Returns SQLite's steps, or the rows that PostgreSQL reads. Changes nothing."""
    found = []
    with engine.connect() as conn:
        db = conn.connection.driver_connection
        cursor = db.cursor()
        cursor.execute("select 1 from masters")
        for statement in statements:
            if engine.name == "sqlite":
                steps = []
                db.set_progress_handler(lambda steps=steps: steps.append(1), 1)
                cursor.execute(statement).fetchall()
                found.append(len(steps))
            else:
                cursor.execute(f"explain (analyze, format json) {statement}")
                found.append(rows_in(cursor.fetchone()[0][0]["Plan"]))
            db.rollback()
    return found


def record(rig: Rig) -> dict[str, str]:
    """Returns the statements that read, each with its module."""
    rig.start_workers("w")
    wait_until(lambda: rig.query("select 1 from connected_workers"), rig.log)
    statements, ticks, before = rig.path / "statements", rig.path / "ticks", rig.results("quick")
    statements.write_text("")
    rig.hook()
    rig.wait_results("quick", [*before, SUCCESS])
    ticks.write_text("")
    # Some work is done only in every fifth round, and a standby ticks too.
    wait_until(lambda: ticks.read_text().count("\n") > 12, "an idle period")
    rig.kill_all()
    return {
        text: module
        for module, text in map(json.loads, statements.read_text().splitlines())
        if text.lower().startswith(("select", "update", "delete", "with"))
        or (text.lower().startswith("insert") and "select " in text.lower())
    }


@pytest.mark.parametrize("plugin", SETUPS)
def test_history_makes_no_statement_read_more(site, cluster, tmp_path, request, plugin):
    config, is_shared = CONFIG, "database" in (plugin or {})
    settings = {"endpoints": cluster.text, "namespace": uuid.uuid4().hex, **(plugin or {})}
    if plugin is not None:
        config += f"site['services'] = [util.Holdfast(**{settings})]\n"
    if "share" in settings:
        config += "from buildbot.plugins import changes\n"
        config += "site['change_source'] = [changes.GitPoller('/nowhere', name='git')]\n"
    if is_shared:
        config += "site.update(multiMaster=True, mq={'type': 'holdfast'})\n"
    with Rig(site, tmp_path, request.getfixturevalue("postgresql") if is_shared else None) as rig:
        rig.configure(config)
        url = rig.url.replace("sqlite:///", f"sqlite:///{rig.directory}/")
        engine = sa.create_engine(url, poolclass=sa.NullPool)
        add_history(engine, range(9 * PUSHES, 10 * PUSHES))
        add_history(engine, range(10 * PUSHES, 10 * PUSHES + OPEN), "removed")
        analyze(engine)
        if plugin is None:
            lines = (f"{name} = {value!r}\n" for name, value in settings.items())
            (rig.directory / "holdfast.cfg").write_text("".join(lines))
            rig.run("start")
        else:
            rig.start_stock()
        statements = record(rig)
    assert "holdfast.buildbot.core.requests" in statements.values()
    analyze(engine)
    before = costs(engine, statements)
    add_history(engine, range(1, 9 * PUSHES))
    analyze(engine)
    after = costs(engine, statements)
    figure = f"{len(statements)} statements cost {sum(before):,}, and then {sum(after):,}"
    report(f"ten times the history, {request.node.callspec.id}", figure)
    # A search that ended at the edge of an index may now meet one more row.
    grown = [x for x in zip(before, after, statements.items()) if x[1] > 1.1 * x[0] + 10]
    assert not grown, "\n".join(map(str, grown))
