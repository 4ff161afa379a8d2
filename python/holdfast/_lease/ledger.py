"""What a client has told its program about the claims of one lease. On the loop's thread only.

The cluster knows one grant and one place in the queue for each lease and group, however many calls
have asked. So all calls of the client, including the low-level ones, are recorded here.
A token identifies a grant, and all change sources of a group share it.

Invariant: an answer is not handed out if a release of its token, or a request to leave its queue,
was under way at any time since the question. The question is then repeated.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from typing import TYPE_CHECKING, Literal, TypeVar

from holdfast._engine import task
from holdfast.errors import OutcomeUnknown

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast._engine.context import Context
    from holdfast._wire.call import Call, Req
    from holdfast.changesources import Answer

Undone = tuple[Literal["token", "place"], int]
"""What is given back: a token, or the place in the queue of a change source."""


class Ledger:
    """The calls in progress, and the *bare* fences: those that the program got without a handle."""

    def __init__(self) -> None:
        self.queued: dict[int, int] = {}
        """The places that low-level calls have taken: the revision, by change source."""
        # The newest bare token of each change source, and how many calls have returned it.
        self._bare: dict[int, tuple[int, int]] = {}
        self._calls: Counter[int] = Counter()
        self._undoing: Counter[Undone] = Counter()
        # For each question in flight, what was given back since it began.
        self._undone: dict[object, set[Undone]] = {}
        self._changed: task.Signal[bool] = task.Signal()

    async def ask(
        self, context: Context, source: int, call: Call[Req, Answer], request: Req
    ) -> Answer:
        """Makes a write that may grant a change source. Use it inside :meth:`calling`."""
        deadline, question = context.deadline(), object()
        while True:
            undone = self._undone[question] = set()
            try:
                answer = await context.at_most(deadline.remaining()).write(call, request)
            finally:
                del self._undone[question]
            if answer.WhichOneof("outcome") == "already_claimed":
                return answer
            what: Undone = ("token", answer.token) if answer.token else ("place", source)
            if what not in undone and not self.is_undoing(what):
                return answer
            while self.is_undoing(what):
                if not await self._changed.wait(deadline.remaining()):
                    raise OutcomeUnknown(f"change source {source} is still being given back")

    def keep(self, source: int, token: int) -> None:
        """Records a bare fence."""
        newest, count = self._bare.get(source, (0, 0))
        if token >= newest:
            self._bare[source] = token, (count if token == newest else 0) + 1
        if source in self.queued:
            # This is also the grant that the low-level call has waited for.
            del self.queued[source]
            self.keep(source, token)

    def forgo(self, source: int, token: int) -> None:
        """Undoes :meth:`keep` for a fence that did not reach its caller."""
        newest, count = self._bare[source]
        if token == newest:
            self._bare[source] = token, count - 1

    def is_kept(self, token: int) -> bool:
        """Whether the program has this token in a bare fence."""
        return any(own == token and count for own, count in self._bare.values())

    @contextlib.contextmanager
    def calling(self, source: int) -> Iterator[None]:
        """Marks a call that asks or waits. Record its result before the block ends."""
        self._calls[source] += 1
        try:
            yield
        finally:
            _count_down(self._calls, source)
            self._note_change()

    def is_calling(self, sources: set[int]) -> bool:
        """Whether a call asks or waits for any of these change sources."""
        return any(source in self._calls for source in sources)

    @contextlib.contextmanager
    def undoing(self, *what: Undone) -> Iterator[None]:
        """Marks the time in which something is given back."""
        self._undoing.update(what)
        try:
            yield
        finally:
            for one in what:
                _count_down(self._undoing, one)
            for undone in self._undone.values():
                undone.update(what)
            self._note_change()

    def is_undoing(self, what: Undone) -> bool:
        """Whether this is being given back."""
        return what in self._undoing

    async def changed(self) -> None:
        """Waits until a block of :meth:`calling` or :meth:`undoing` ends."""
        await self._changed.wait()

    def _note_change(self) -> None:
        changed, self._changed = self._changed, task.Signal()
        changed.tell(True)


Key = TypeVar("Key")


def _count_down(counts: Counter[Key], key: Key) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]
