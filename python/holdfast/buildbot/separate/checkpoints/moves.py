"""The transactions with which a database joins a site, or takes its work."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.separate.checkpoints import adopting, local
from holdfast.buildbot.separate.checkpoints.succession import (
    Head,
    Membership,
    Own,
    continued,
    founded,
)

if TYPE_CHECKING:
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.tables import Tables


def join(tables: Tables, head: Head, checkpoint: Checkpoint, own: Own) -> None:
    """Cancels the work that has moved. The last active master keeps its rows until that happens."""
    if head.master != own.name:
        _newer_copy(tables, head)
        adopting.drop(tables)
    adopting.number_builders(tables, checkpoint)
    _enter(tables, head, own)


def take(
    tables: Tables, last: Head | None, checkpoint: Checkpoint, own: Own, masterid: int
) -> tuple[Head, Checkpoint]:
    """Returns the head of a new tenure, and the checkpoint that it starts from.

    Without the last head, it creates a site from the database's own work.
    """
    if last is None:
        if own.membership.site is None and (stuck := adopting.cancel_stuck(tables, masterid)):
            note(f"old buildsets that would never have ended are cancelled: {stuck:,}")
        adopting.free(tables)
        head = founded(own)
        local.record(tables, replace(own.membership, founding=head.site))
        return head, {}
    checkpoint = _newer_copy(tables, last) or checkpoint
    if last.schema == own.schema:
        adopting.adopt(tables, checkpoint, masterid, last.master)
    else:
        # upgrade-master has converted the rows from which the checkpoint was read.
        adopting.free(tables)
        checkpoint = {key: one for key, one in checkpoint.items() if not key.startswith("set/")}
    _enter(tables, last, own)
    return continued(last, own), checkpoint


def _enter(tables: Tables, head: Head, own: Own) -> None:
    if not own.has_founded(head):
        local.put(tables, local.JOINED, head.site)
        if own.name == head.first and own.membership.master != own.name:
            note("with a new database, this master is not preferred unless preferred= names it")
    local.record(tables, Membership(head.site, master=own.name))


def _newer_copy(tables: Tables, last: Head) -> Checkpoint | None:
    """Returns the database's own checkpoint if that continues the cluster's, or else deletes it."""
    copy: Checkpoint | None = local.get(tables, local.COPY)
    if copy is None:
        return None
    head = Head.of(copy)
    if head.tenure == last.tenure and head.count > last.count:
        return copy
    for one in copy["unconfirmed"] if head.tenure != last.tenure else ():
        note(f"{one} is dropped, because {last.master} took over before the cluster confirmed it")
    local.put(tables, local.COPY, None)
    return None
