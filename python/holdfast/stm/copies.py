"""Local copies of variables, which programs change and commit as in ``Axon.STM``.

Invariant: a commit compares each copy with the variable as it was read or last committed, whatever
the program has done to the copy since.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
from typing import TYPE_CHECKING, Any

from holdfast._engine import arguments
from holdfast.errors import Applied, HoldfastError

from .commit import Plan
from .errors import BusyRetry
from .key import Key, encode
from .value import CodecError, Content, Variable

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from .store import Store


class Writes(enum.Enum):
    """Which copies a commit writes. It compares all of them in both cases."""

    ALL = "all"
    """All copies, so that every version rises, as in Axon's store."""
    CHANGED = "changed"
    """Only changed copies. Two programs that only read a common variable never conflict."""


class _Mark(enum.Enum):
    """Marks a copy that holds no decoded value."""

    UNREAD = "unread"
    """The value of the variable, which has not been decoded."""
    CLEARED = "cleared"
    """No value: a commit deletes the variable."""


class Value:
    """A local copy of a variable, read by :meth:`Store.usevar`. Threads must not share it."""

    def __init__(self, store: Store, seen: Variable) -> None:
        self.store = store
        self.key: Key = seen.key
        self.version = seen.version
        """The version of the variable; 0 if it does not exist.

        A commit requires that the variable still has this version. A program can set another
        version to compare with.
        """
        self._seen = seen
        self._value: Any = _Mark.UNREAD
        self._open: Joint | None = None

    def __repr__(self) -> str:
        try:
            held = self.value
        except CodecError:
            held = self._seen.content
        return f"Value{(self.version, held)!r}"

    @property
    def value(self) -> Any:
        """The value of the copy; None if the variable does not exist or will be deleted.

        Always the same object, which the program can change in place.

        Raises:
            CodecError: the value is a pickle and the store does not allow pickles, or it cannot be
                decoded.
        """
        if self._value is _Mark.CLEARED:
            return None
        if self._value is _Mark.UNREAD:
            if self._seen.content is None:
                return None
            self._value = self._seen.value
        return self._value

    @value.setter
    def value(self, value: Any) -> None:
        self._value = value

    def set(self, value: Any) -> None:
        """Sets the value of the copy. Nothing is encoded or sent before the commit."""
        self._value = value

    def clear(self) -> None:
        """Clears the copy, so that a commit deletes the variable."""
        self._value = _Mark.CLEARED

    @property
    def mod_revision(self) -> int:
        """The revision that last wrote the variable; 0 if it does not exist."""
        return self._seen.mod_revision

    @property
    def content(self) -> Content | None:
        """The encoded value of the copy; None if it has no value.

        Raises CodecError if the value cannot be encoded.
        """
        if self._value is _Mark.CLEARED:
            return None
        if self._value is _Mark.UNREAD:
            return self._seen.content
        return Content.of(self._value, allow_pickle=self.store.allow_pickle)

    @property
    def is_changed(self) -> bool:
        """Whether the value of the copy has changed since it was read or last committed."""
        seen, now = self._seen.content, self.content
        if now == seen or seen is None or now is None or self._value is _Mark.UNREAD:
            return now != seen
        try:
            # Another program may have encoded the same value differently.
            return now != Content.of(self._seen.value, allow_pickle=self.store.allow_pickle)
        except CodecError:
            return True  # An undecodable value can still be replaced.

    def commit(self) -> None:
        """Writes the value of the copy, if the variable has not changed since it was read. Blocks.

        Updates the copy. After ``CommitUncertain``, the next call first settles that commit, and
        then commits the changes made since.

        Raises:
            ConcurrentUpdate: another program has changed the variable; read a new copy.
            BusyRetry: definitely not applied: there was no leader within the store's budget.
            CommitUncertain: the commit was sent, but not answered before the client's deadline.
            OutcomeUnknown: the last call raised ``CommitUncertain`` without a ``commit``.
            CodecError: the value cannot be encoded; nothing was sent.
            Refused: the value is too large, or the version of the copy is higher than the version
                of the variable; nothing was written.
        """
        self.store.set(self.key, self)

    def clone(self) -> Value:
        """Returns a copy with the same value that is not part of an uncertain commit."""
        clone = Value(self.store, self._seen)
        clone.key, clone.version = self.key, self.version
        clone._value = self._value
        if not isinstance(self._value, _Mark):
            clone._value = copy.deepcopy(self._value)
        return clone


class Collection(dict[Key, Value]):
    """Local copies of several variables by key, read at one revision and committed together."""

    store: Store

    def set_store(self, store: Store) -> None:
        """Sets the store that the copies are committed to."""
        self.store = store

    def commit(self) -> None:
        """Compares and writes all copies, all or none, and updates them. Blocks.

        :class:`Writes` of the store decides whether unchanged copies are written. Raises as
        :meth:`Value.commit`.
        """
        self.store.set_values(self)


class _Member:
    """A copy in a commit, as it was when the commit began."""

    def __init__(self, key: Key, value: Value, writes: Writes) -> None:
        self.encoded = encode(key)
        self.value = value
        self._key = key
        self._version = value.version
        self._is_own = self.encoded == encode(value.key)
        self._content = value.content
        if self._content is None and value._value is not _Mark.CLEARED:
            # As in Axon, a variable that was never set holds None once it is committed.
            self._content = Content.of(None)
        self._is_written = writes is Writes.ALL or not self._is_own or value.is_changed

    def add_to(self, plan: Plan) -> None:
        """Adds its comparison and its write to a plan."""
        seen = self.value._seen
        if self._is_own and self._version == seen.version:
            plan.expect(seen)
        else:
            plan.expect_version(self._key, self._version, cluster=seen.cluster)
        if not self._is_written:
            return
        if self._content is not None:
            plan.put(self._key, self._content)
        elif self._version > 0:
            plan.delete(self._key)

    def follow(self, revision: int) -> None:
        """Updates the copy after its commit at this revision."""
        if not self._is_written:
            return
        value, is_there = self.value, self._content is not None
        value.version = self._version + 1 if is_there else 0
        if self._is_own:
            value._seen = dataclasses.replace(
                value._seen,
                version=value.version,
                mod_revision=revision if is_there else 0,
                content=self._content,
            )

    def is_still_held(self) -> bool:
        """Whether the copy still has the value that was committed."""
        return self.value.content == self._content


class Joint:
    """Copies that are committed together, while their commit may be applied."""

    def __init__(self, store: Store, copies: Iterable[tuple[Key, Value]], writes: Writes) -> None:
        self._members = [_Member(key, value, writes) for key, value in copies]
        plan = Plan()
        for member in self._members:
            member.add_to(plan)
        self._commit = store.prepare(plan)

    def settle(self, deadline: float) -> None:
        """Sends the commit, and updates the copies if it was applied.

        ``deadline`` is on the monotonic clock. Raises as :meth:`Value.commit`; if the outcome is
        unknown, the copies remember the commit.
        """
        for member in self._members:
            member.value._open = self
        try:
            revision = self._commit.commit_by(deadline)
        except HoldfastError as error:
            if error.applied is Applied.NO:
                self._end()
            raise
        for member in self._members:
            member.follow(revision)
        self._end()

    def held(self) -> set[_CopyId]:
        """The copies without changes since the commit."""
        held = (member for member in self._members if member.is_still_held())
        return {(member.encoded, id(member.value)) for member in held}

    def _end(self) -> None:
        for member in self._members:
            member.value._open = None


_CopyId = tuple[bytes, int]
"""A copy in a commit: its encoded key and its identity."""


def commit(store: Store, copies: Mapping[Key, Value], writes: Writes, deadline: float) -> None:
    """Compares and writes copies, all or none; see :meth:`Value.commit`."""
    for key, value in copies.items():
        if not isinstance(value, Value):
            raise arguments.wrong(f"the value for {key!r}", value, "a copy from usevar or using")
    left = {(encode(key), id(value)) for key, value in copies.items()}
    for joint in {id(value._open): value._open for value in copies.values()}.values():
        if joint is not None:
            try:
                joint.settle(deadline)
            except BusyRetry:
                continue  # not applied, so its writes must still be committed
            left -= joint.held()
    if left:
        Joint(_fenced(store, copies.values()), copies.items(), writes).settle(deadline)


def _fenced(store: Store, copies: Iterable[Value]) -> Store:
    """Gives a store without a fence those under which the copies were read."""
    read_under = {value.store._reader.fence for value in copies} - {None}
    return store._under(*read_under) if read_under and store._reader.fence is None else store
