"""Decides whether a master may continue from a checkpoint, and under which head. No IO.

A *site* is a set of databases in which an id has one meaning. The first master founds it, and the
others join with an empty database or a copy.
"""

from __future__ import annotations

import enum
import secrets
from dataclasses import dataclass, fields, replace
from typing import Any

from holdfast.buildbot.separate.checkpoints.records import Unreadable

GAP = 100_000
"""An heir skips at least this many ids, which a master that is cut off may still use."""


@dataclass(frozen=True)
class Head:
    """Says who has written a checkpoint."""

    site: str
    first: str
    """The master that founded the site."""
    master: str
    tenure: str
    """Names the time from one adoption to the next."""
    schema: str
    floor: int = 0
    """The lowest id that this tenure gives to a new row."""
    parent: str | None = None
    parent_top: int = 0
    """Databases of the parent site belong to this site, unless they have ids above this value."""
    cluster: str = ""
    fence: int = 0
    count: int = 0
    """Numbers the checkpoints of the tenure."""
    top: int = 0
    """The highest id in use."""
    is_suspect: bool = False
    """Whether a running request has already been interrupted twice by the loss of its master."""
    is_final: bool = False
    """Whether the master gives up the role in good order."""
    heir: str | None = None
    """The master to which the role is handed over."""
    is_off: bool = False
    """Whether the master goes on without ``standby=True``."""

    @classmethod
    def of(cls, checkpoint: dict[str, Any]) -> Head:
        """Returns the head of a checkpoint, or raises :class:`Unreadable`."""
        try:
            return cls(**{one.name: checkpoint["head"][one.name] for one in fields(cls)})
        except (KeyError, TypeError) as error:
            raise Unreadable(f"its head is damaged: {error!r}") from error


@dataclass(frozen=True)
class Membership:
    """What a database records about its site."""

    site: str | None = None
    founding: str | None = None
    """A new site, whose first checkpoint may not have reached the cluster."""
    former: str | None = None
    """The site that the database has left, by running without ``standby=True``."""
    master: str | None = None
    """The name of the database's master when that master last joined or led the site."""


@dataclass(frozen=True)
class Own:
    """A master and its database."""

    name: str
    membership: Membership
    schema: str
    top: int
    """The highest id in use; 0 without a history."""
    joined: str | None = None
    """The last site that the database has joined empty, or as another master's copy."""

    def has_founded(self, head: Head) -> bool:
        """Whether this is a site's first master, and still has the database that it began with."""
        is_own = self.membership.master == self.name or self.membership.founding == head.site
        return self.name == head.first and is_own and self.joined != head.site

    def belongs_to(self, head: Head) -> bool:
        """Whether the ids in the database mean what they mean in a checkpoint."""
        site = self.membership.site
        is_ancestor = site is not None and site == head.parent and self.top <= head.parent_top
        return head.site in (site, self.membership.founding) or is_ancestor or not self.top

    def has_written(self, head: Head) -> bool:
        """Whether a checkpoint was read from this very database."""
        is_mine = (head.master, head.site) == (self.name, self.membership.site)
        return is_mine and self.top >= head.top


class Verdict(enum.Enum):
    """What a master may do with the role, or why it must not take it."""

    FOUND = "found"
    ADOPT = "adopt"
    EMPTIED = "the cluster has no checkpoint of this site"
    RESTORED = "the cluster was restored, so its checkpoint may be out of date"
    OUTDATED = "the last active master has run without standby=True since its last checkpoint"
    UNREADABLE = "the checkpoint cannot be read"
    OFF = "the last active master has turned standby off"
    FOREIGN = (
        "its database has a history that the site does not share; a standby needs an empty "
        "database, or a copy of the active master's"
    )
    SCHEMA = (
        "its database has another schema than the last active master's; give all masters the same "
        "Buildbot, and run buildbot upgrade-master"
    )


def judge(head: Head | None, own: Own, cluster: str, outdated: str | None) -> Verdict:
    """Judges the last checkpoint of a cluster.

    ``outdated`` names a tenure that is known to be outdated.
    """
    if head is None or head.is_off:
        if own.membership.site is None:
            return Verdict.FOUND
        return Verdict.EMPTIED if head is None else Verdict.OFF
    if head.cluster != cluster:
        return Verdict.RESTORED
    if head.tenure == outdated or (head.site, head.master) == (own.membership.former, own.name):
        return Verdict.OUTDATED
    if not own.belongs_to(head):
        return Verdict.FOREIGN
    return Verdict.ADOPT if head.schema == own.schema or own.has_written(head) else Verdict.SCHEMA


def is_replaced(mine: Head, found: Head | None, cluster: str) -> bool:
    """Whether another master has had the role since a running master lost its claim."""
    if found is None or found.tenure == mine.tenure:
        return False
    # A restored cluster may know only earlier tenures.
    return found.cluster == cluster or (found.site == mine.site and found.floor > mine.floor)


def founded(own: Own) -> Head:
    """Returns the head of a new site that starts from a master's database."""
    parent = own.membership.site or own.membership.former
    head = Head(secrets.token_hex(8), own.name, own.name, secrets.token_hex(8), own.schema)
    return replace(head, parent=parent, parent_top=own.top, floor=_skip(own.top) if parent else 0)


def continued(head: Head, own: Own) -> Head:
    """Returns the head of the next tenure."""
    floor = head.floor if own.has_written(head) else _skip(max(head.top, head.floor, own.top))
    new = Head(head.site, head.first, own.name, secrets.token_hex(8), own.schema, floor)
    return replace(new, parent=head.parent, parent_top=head.parent_top)


def _skip(top: int) -> int:
    return (top // GAP + 2) * GAP
