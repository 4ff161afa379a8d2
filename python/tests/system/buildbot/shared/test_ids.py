"""A sequence that was reset issues no id that a scheduler has seen."""

# guarantee: changes-are-scheduled-once

from __future__ import annotations

from types import SimpleNamespace

import sqlalchemy as sa
from buildbot.db.model import Model

from holdfast.buildbot.shared.database.ids import Ceilings
from holdfast.buildbot.shared.database.rows import Rows


def test_sequence_below_the_ceiling_is_moved_past_it(server):
    engine = sa.create_engine(server.url(server.create()), poolclass=sa.NullPool)
    db, insert = SimpleNamespace(model=Model), Model.buildsets.insert().values(submitted_at=0)
    ceilings = Ceilings(db, Rows(db, 1))
    with engine.begin() as conn:
        Model.metadata.create_all(conn)
        conn.execute(Model.objects.insert().values(name="ceilings", class_name=""))
        ceilings.create(conn)
        for id_ in (1000, 999):
            ceilings.lift(conn, "buildsets", id_)
        assert ceilings.write(conn, insert, conn.execute).inserted_primary_key == (1001,)
        # As stock Buildbot would go on.
        conn.execute(insert)
        assert sorted(conn.scalars(sa.select(Model.buildsets.c.id))) == [1001, 1002]
