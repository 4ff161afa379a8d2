"""A database that cannot work is refused with the reason."""

from __future__ import annotations

import sqlalchemy as sa

from holdfast.buildbot.shared.database.dialects import unfit


# The startup check, which covers a secret URL and Buildbot's default tables on MariaDB.
def test_database_that_cannot_check_fences_is_refused(server):
    with sa.create_engine("sqlite://").connect() as conn:
        assert unfit(conn, ()).endswith("needs PostgreSQL or MariaDB, not sqlite")
    with sa.create_engine(server.url(server.create()), poolclass=sa.NullPool).connect() as conn:
        builds = sa.Table(
            "builds", sa.MetaData(), sa.Column("id", sa.Integer), mysql_engine="MyISAM"
        )
        builds.create(conn)
        assert unfit(conn, ["changes"]) is None
        why = unfit(conn, ["builds"]) or ""
        assert ("such as builds, are not InnoDB" in why) == (conn.dialect.name == "mysql")
