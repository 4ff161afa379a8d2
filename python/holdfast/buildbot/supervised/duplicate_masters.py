"""Finds living masters with this master's name, before the first master of a site joins.

The first master would treat them as dead, because its supervisor has the directory's lock. But the
name is only a host and a path, and a deploy may have put another directory in that place.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from twisted.internet import task

from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.database.members import KNOCK, Member
from holdfast.buildbot.shared.database.rows import Rows, parsed

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.supervision import Supervision

ANSWER_S = 2.5
"""How long to wait for an answer, in seconds: five beats.

Only a start after a power cut waits the whole time.
"""


async def are_alive(master: BuildMaster, me: Supervision) -> bool:
    """Whether a member with this home, and perhaps another lock, answers a knock."""
    rows, pool = await Rows.named(master, "members"), master.db.pool

    def beats(conn: sa.Connection) -> set[tuple[str, int]]:
        members = (parsed(Member, text) for name, text in rows.all(conn).items() if name.isdigit())
        found = ((one.epoch, one.beat) for one in members if one.epoch and one.home == me.home)
        return {(epoch, beat) for epoch, beat in found if not me.has_same_lock(epoch)}

    before = await pool.do(beats)
    if not before:
        return False
    await pool.do_with_transaction(rows.put, KNOCK, json.dumps(me.epoch))
    await task.deferLater(steady(master.reactor), ANSWER_S)
    await pool.do_with_transaction(rows.delete, KNOCK)
    return bool(await pool.do(beats) - before)
