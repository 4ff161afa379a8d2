"""Object state: key/value pairs of named objects.

Objects are named by ``(name, class_name)``; the cluster treats values as bytes, and Buildbot's
masters store JSON in them. Each key has the revision that wrote it last.

The operations of :class:`State` are coroutines. ``holdfast.client``, ``holdfast.aio`` and
``holdfast.twisted`` offer each of them in their own style, with the same results and errors.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from holdfast import commit, exclusive, transfer
from holdfast._engine import arguments, fences, jitter, level, paging, task, value_checks
from holdfast._wire import calls, common_pb2, state_pb2
from holdfast.errors import Applied, Header, NotApplied, NotFound, OutcomeUnknown, Reason, Refused
from holdfast.follow import Follower

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence
    from typing import Callable

    from holdfast._engine.context import Context
    from holdfast._engine.fences import Explicit
    from holdfast._wire.call import Call, Req, Res
    from holdfast.changesources import AnyFence
    from holdfast.commit import Committed, Step
    from holdfast.exclusive import Creator
    from holdfast.transfer import Export, Row

VALUE_BYTES_MAX = value_checks.VALUE_BYTES_MAX
"""Longest value, in bytes."""
ROUNDS_AT_ONCE = 3
"""Retries without a pause. The leader reserves the next turn at a value for a caller that lost a
comparison and retries at once."""
_UPDATE_PAUSE_FIRST = 0.0005
"""Pause after a lost comparison in an update, in seconds; doubled up to 64 times this."""

T = TypeVar("T")


@dataclass(frozen=True)
class Value:
    """A value and the revision that wrote it."""

    value: bytes
    """The bytes as they were written."""
    mod_revision: int
    """The revision that wrote them. ``if_revision`` compares with it."""
    revision: int
    """The revision at which the key was read."""

    @property
    def remaining(self) -> float | None:
        """The time until the value expires, in seconds from the read; None without a lifetime."""
        return vars(self).get("remaining")


@dataclass(frozen=True)
class Written:
    """The result of an overwriting write. Its truth value is ``written``."""

    written: bool
    """Whether the value was written. False if a concurrent write of another session was applied
    first, or the comparison failed; then nothing changed.
    """
    value: bytes | None
    """The current value, if ``written`` is false; None if the key does not exist."""
    mod_revision: int
    """The revision of the current value; 0 if the key does not exist."""
    revision: int
    """The revision at which the write was decided."""

    def __bool__(self) -> bool:
        return self.written


@dataclass(frozen=True)
class Created:
    """The result of a creating write. Its truth value is ``created``."""

    created: bool
    """Whether this call created the value; true for exactly one caller."""
    value: bytes
    """The current value, written by this caller or another one."""
    mod_revision: int
    """The revision that wrote it."""
    revision: int
    """The revision at which the write was decided."""

    def __bool__(self) -> bool:
        return self.created


@dataclass(frozen=True, init=False)
class StateItem:
    """One key of an object, with its value."""

    name: str
    value: bytes
    mod_revision: int
    """The revision that wrote it."""

    def __init__(self, name: str, value: bytes, mod_revision: int) -> None:
        # The generated method of a frozen class takes twice as long, which a list feels.
        own = self.__dict__
        own["name"], own["value"], own["mod_revision"] = name, value, mod_revision

    @property
    def remaining(self) -> float | None:
        """The time until the value expires, in seconds from the read; None without a lifetime."""
        return vars(self).get("remaining")


@dataclass(frozen=True)
class JsonItem:
    """A JSON value, with its revision and its remaining time."""

    value: Any
    mod_revision: int
    """The revision that wrote it. ``if_revision`` and ``Step.expect`` compare with it."""
    remaining: float | None
    """The time until the value expires, in seconds from the read; None without a lifetime."""


@dataclass(frozen=True)
class Object:
    """An object."""

    id: int
    """Positive and never reused."""
    name: str
    """Unique within its class."""
    class_name: str


@dataclass(frozen=True)
class Page(Generic[T]):
    """One page of a listing."""

    items: list[T]
    """Up to 1,000 items, in order."""
    more: bool
    """Whether more items follow."""
    revision: int
    """The revision at which the page was read. To miss nothing, watch from the first page's."""


@arguments.explained
class State:
    """Object state of one namespace.

    Unless stated otherwise, reads are linearizable and raise ``Unavailable`` if no node answered in
    time. Writes are applied at most once, and raise ``NotApplied`` or ``OutcomeUnknown``.

    When another cluster has replaced this one, calls with old object ids raise ``OtherCluster``:
    look the ids up by name again.

    ``expire`` gives a value a *lifetime*, of 1 second to ten years, after which the cluster deletes
    it. Below feature level 8, :meth:`delete_prefix` is refused as ``UPGRADE_PENDING``, and so is a
    commit that adds, or keeps a lifetime.
    """

    _keeps_lifetime = False
    """Whether :meth:`set` leaves the lifetime of an existing value, as an update needs."""

    def __init__(self, context: Context, fence: Explicit = None) -> None:
        self._context = context
        self._fence = fence

    def for_kept_ids(self) -> State:
        """Returns a view of the current cluster, whose calls never go to another one."""
        return State(self._context.here(), self._fence)

    def with_fence(self, fence: AnyFence) -> State:
        """Returns a view whose writes are applied only while a claim or a lock is held.

        After that they raise ``StaleFence``. The fence counts beside those of this view, that of a
        call, and the inherited ones. A write has up to 64.
        """
        arguments.check("fence", fence, "AnyFence")
        return State(self._context, fences.joined(self._fence, fence))

    def follow(
        self, object_id: int, after: str | None = None, *, progress: bool = False
    ) -> Follower:
        """Returns a ``Follower`` of an object's values, which connects when it is first read.

        Args:
            object_id: the id of the object.
            after: the cursor of the last batch that was handled. None or empty: from the start.
            progress: also deliver empty batches: one with ``caught_up`` if there is nothing else to
                deliver, and then at least one every 5 s while nothing changes. So a longer silence
                means that the cluster cannot be reached.
        """
        return Follower(self._context, object_id, after, progress)

    async def get_object_id(self, name: str, class_name: str) -> int:
        """Returns the id of an object; creates the object if it does not exist.

        Raises:
            BadRequest: a name is not 1 to 1,024 bytes long.
        """
        request = self._object_request(name, class_name, only_existing=False)
        return (await self._context.write(calls.GET_OBJECT_ID, request)).object_id

    async def find_object_id(
        self, name: str, class_name: str, *, local: bool = False
    ) -> int | None:
        """Returns the id of an object, or None if it does not exist; creates nothing.

        ``local`` is as for :meth:`get`.
        """
        request = self._object_request(name, class_name, only_existing=True)
        request.read.local = local
        try:
            return (await self._context.read(calls.GET_OBJECT_ID, request)).object_id
        except NotFound:
            return None

    async def get(self, object_id: int, name: str, *, local: bool = False) -> Value | None:
        """Returns the value of a key, or None if it has none or the id was never issued.

        Args:
            object_id: the id of the object.
            name: the name of the key.
            local: read the state of the node that answers, which may be out of date. Needs no
                quorum.

        Raises:
            NotFound: the object was removed. Look its name up again, because the name may have a
                new object with this key.
        """
        request = state_pb2.GetStateRequest(
            read=None if local is False else common_pb2.ReadOptions(local=local),
            namespace=self._context.namespace,
            object_id=object_id,
            name=name,
        )
        got = await self._context.read(calls.GET_STATE, request)
        if got.is_object_gone:
            message = (
                f"object {object_id} was removed, or is not of namespace {request.namespace}; "
                "look its name up again"
            )
            fields = {"object_id": str(object_id)}
            raise NotFound(Reason.UNKNOWN_OBJECT, message, fields, Header.of(got.header))
        if not got.found:
            return None
        return value_checks.with_remaining(
            Value(got.value, got.mod_revision, got.header.revision), got
        )

    async def get_many(self, object_id: int, names: Sequence[str]) -> list[StateItem]:
        """Returns several values of one object at one revision.

        Returns those that exist, in the requested order.

        Raises:
            BadRequest: there are more than 256 names.
        """
        if isinstance(names, str):
            raise arguments.wrong("names", names, "a list of str")
        request = state_pb2.GetStateManyRequest(
            namespace=self._context.namespace, object_id=object_id, names=names
        )
        got = await self._context.read(calls.GET_STATE_MANY, request)
        return [_item(row) for row in got.items]

    async def set(
        self,
        object_id: int,
        name: str,
        value: bytes,
        *,
        if_revision: int | None = None,
        expire: float | Literal["keep"] | None = None,
        fence: AnyFence | None = None,
    ) -> Written:
        """Overwrites a value, unless a concurrent write of another session was applied first.

        A write that starts after another one was acknowledged never loses to it.

        Args:
            object_id: the id of the object.
            name: the name of the key.
            value: at most 1 MiB.
            if_revision: write only if the key has this ``mod_revision``; 0 means that the key must
                not exist.
            expire: the value's lifetime in seconds, which replaces its old one. With None, the
                value stays until it is deleted, and with ``"keep"`` it keeps its lifetime, if it
                has one. Setting an equal value only renews the lifetime.
            fence: write only while this claim, or this lock, is held.

        Raises:
            NotFound: the object does not exist.
            BadRequest: the value or the name is too long, or ``expire`` is out of bounds.
            StaleFence: the claim has ended.
        """
        value_checks.check_size(value)
        request = state_pb2.SetStateRequest(
            namespace=self._context.namespace,
            object_id=object_id,
            name=name,
            value=value,
            if_revision=if_revision,
            expire_ms=value_checks.replacing_ms(expire),
            keep_lifetime=self._keeps_lifetime or expire == "keep",
        )
        done = await self._write(calls.SET_STATE, request, fence)
        has_other = not done.written and done.found
        other = done.value if has_other else None
        return Written(done.written, other, done.mod_revision, done.header.revision)

    async def create(
        self,
        object_id: int,
        name: str,
        value: bytes,
        *,
        expire: float | None = None,
        fence: AnyFence | None = None,
    ) -> Created:
        """Writes a value only if the key has none, and returns the current value.

        ``expire`` is the lifetime of the value that this call creates, in seconds.

        Raises:
            NotFound: the object does not exist.
            BadRequest: the value or the name is too long, or ``expire`` is out of bounds.
            StaleFence: the claim in the fence has ended.
        """
        return await self.create_under(
            object_id, name, value, expire=expire, fence=fence, token=None
        )

    async def create_under(
        self,
        object_id: int,
        name: str,
        value: bytes,
        *,
        expire: float | None = None,
        fence: AnyFence | None,
        token: int | None,
    ) -> Created:
        """As :meth:`create`. With a token, writes only while that token has the right to create.

        Raises:
            CreationLost: the token has lost the right, and no value exists.
        """
        value_checks.check_size(value)
        lost_to = None
        while True:
            request = state_pb2.CreateStateRequest(
                namespace=self._context.namespace,
                object_id=object_id,
                name=name,
                value=value,
                token=token,
                expire_ms=value_checks.expire_ms(expire),
            )
            done = await self._write(calls.CREATE_STATE, request, fence)
            if done.header.level >= level.GONE_WINNERS:
                if not done.is_gone:
                    break
            # An older node reports a large winner that has gone as empty. Only a second loss to the
            # same revision shows that the value is really empty.
            elif done.created or done.value or done.mod_revision == lost_to:
                break
            lost_to = done.mod_revision
        stands = value if done.created else done.value
        return Created(done.created, stands, done.mod_revision, done.header.revision)

    async def atomic_create(
        self,
        object_id: int,
        name: str,
        create: Callable[[], Awaitable[bytes]],
        *,
        expire: float | None = None,
    ) -> Created:
        """Returns the value of a key, or writes the one that ``create`` returns.

        ``create`` does not run if the key has a value. If several callers run their ``create`` at
        the same time, all get the value that was written first. ``expire`` and the errors are as
        for :meth:`create`; it also raises those of ``create``.
        """
        value_checks.expire_ms(expire)  # A bad lifetime is refused even while the key has a value.
        found = await self.get(object_id, name)
        if found is not None:
            return Created(False, found.value, found.mod_revision, found.revision)
        return await self.create(object_id, name, await create(), expire=expire)

    async def create_exclusive(
        self,
        object_id: int,
        name: str,
        create: Callable[[Creator], Awaitable[bytes]],
        *,
        ttl: float = 2.0,
        wait: float = 60.0,
        expire: float | None = None,
    ) -> Created:
        """As :meth:`atomic_create`, but only one caller in the cluster runs ``create`` at a time.

        The callers get the right to create in the order in which they asked, and this package
        renews it. If ``create`` raises, or its caller dies or is cut off, the next caller gets the
        right and runs its own ``create``; ``Creator.is_live`` tells a running ``create`` whether it
        still has the right. Ordinary writes do not wait for the right, and win.

        Args:
            object_id: the id of the object.
            name: the name of the key.
            create: returns the value; called with the :class:`~holdfast.exclusive.Creator`.
            ttl: how long the right lasts without a renewal, in seconds: 0.5 to 60.
            wait: how long to wait for the value or the right, in seconds: at most an hour, or
                ``math.inf``. The run time of ``create`` is not included. 0 asks once.
            expire: the lifetime of the value that this call creates, in seconds.

        Raises:
            NotApplied: another caller was still creating the value after ``wait``, or no node was
                reached.
            CreationLost: the right was lost before any value was written.
            LimitReached: 1,000 callers are in the queue.
            StaleFence: the view's fence or an inherited one has ended. It is also checked before
                ``create`` runs.
        """
        context = self._context.here()
        key = exclusive.Key(context, object_id, name)
        seconds = arguments.seconds("wait", wait)
        value_checks.expire_ms(expire)  # A bad lifetime is refused before `create` runs.
        tenure = await context.until_end(lambda: exclusive.wait_for_right(key, ttl, seconds))
        if isinstance(tenure, exclusive.Found):
            return Created(False, tenure.value, tenure.mod_revision, tenure.revision)
        try:
            await tenure.check(self._fence)
            made = await create(tenure.creator)
            created = await State(context, self._fence).create_under(
                object_id, name, made, expire=expire, fence=None, token=tenure.creator.token
            )
        except BaseException:
            await tenure.give_up()
            raise
        tenure.end()
        return created

    async def update(
        self,
        object_id: int,
        name: str,
        change: Callable[[bytes | None], Awaitable[bytes]],
        *,
        expire: float | None = None,
    ) -> Written:
        """Replaces a value with the result of ``change``.

        ``change`` gets the current value, or None if the key does not exist, and runs again if
        another write came in between. Only its last run is applied. It may run many times and
        should have no side effects. Nothing is written if it returns the value unchanged. Raises
        the errors of :meth:`set`.

        The value keeps its lifetime. ``expire`` applies only if this call creates the value.

        Raises:
            NotApplied: other writes kept coming in between until the deadline.
        """
        value_checks.expire_ms(expire)  # A bad lifetime is refused before `change` runs.
        deadline, context = self._context.deadline(), self._context.here()
        found = await State(context).get(object_id, name)
        value, mod_revision = (None, 0) if found is None else (found.value, found.mod_revision)
        nth = 0
        while True:
            new = await change(value)
            if deadline.has_passed():
                raise NotApplied(f"other writes kept changing {name!r}")
            state = State(context.at_most(deadline.remaining()), self._fence)
            state._keeps_lifetime = True
            written = await state.set(object_id, name, new, if_revision=mod_revision, expire=expire)
            if written.written:
                return written
            value, mod_revision = written.value, written.mod_revision
            if nth >= ROUNDS_AT_ONCE:
                await task.sleep(jitter.uniform(0.0, _UPDATE_PAUSE_FIRST * 2 ** min(nth, 6)))
            nth += 1

    async def add(
        self,
        object_id: int,
        name: str,
        number: int = 1,
        *,
        expire: float | None = None,
        fence: AnyFence | None = None,
    ) -> int:
        """Adds to a whole number, and returns the sum; a key without a value counts as 0.

        The cluster does the addition, so every call counts and no call waits for another. Use it
        for counters that many callers share. The number is stored as JSON text.

        The value keeps its lifetime. ``expire`` applies only if this call creates the value.

        Raises:
            Refused: as ``NOT_A_NUMBER`` if the value is not a 64-bit integer, and as
                ``NUMBER_TOO_LARGE`` if the sum would overflow.
            NotFound: the object does not exist.
            BadRequest: ``number`` has more than 64 bits.
            StaleFence: the claim in the fence has ended.
        """
        value_checks.check_addend(number)
        return (await self._edit(object_id, name, expire, fence, add=number)).sum

    async def append(
        self,
        object_id: int,
        name: str,
        value: bytes,
        *,
        expire: float | None = None,
        fence: AnyFence | None = None,
    ) -> int:
        """Appends to a value, and returns its new length in bytes.

        A key without a value counts as empty. No call loses to another. Each call costs as much as
        writing the whole value, so spread data that keeps growing over many keys.

        The value keeps its lifetime. ``expire`` applies only if this call creates the value.

        Raises:
            BadRequest: the value would be longer than 1 MiB.
            NotFound: the object does not exist.
            StaleFence: the claim in the fence has ended.
        """
        value_checks.check_size(value)
        return (await self._edit(object_id, name, expire, fence, append=value)).length

    async def delete(
        self,
        object_id: int,
        name: str,
        *,
        if_revision: int | None = None,
        fence: AnyFence | None = None,
    ) -> bool:
        """Deletes a value; returns whether this call deleted one.

        With ``if_revision``, it deletes only a value that has this ``mod_revision``.

        Raises:
            StaleFence: the claim in the fence has ended.
        """
        request = state_pb2.DeleteStateRequest(
            namespace=self._context.namespace,
            object_id=object_id,
            name=name,
            if_revision=if_revision,
        )
        return (await self._write(calls.DELETE_STATE, request, fence)).deleted

    async def delete_prefix(
        self, object_id: int, prefix: str, *, fence: AnyFence | None = None
    ) -> int:
        """Deletes the values whose keys begin with a prefix; returns their number.

        It spares a key that gets a new value after the call has begun, but not one whose lifetime
        is only renewed. It works at a full quota.

        The delete is not atomic: it takes a write for about 1,000 values, and each write has the
        fences and its own deadline. If it fails after it has deleted values, ``applied`` of the
        error is ``UNKNOWN``, and a refusal has their number in ``fields["deleted"]``.

        Raises:
            BadRequest: the prefix is empty or too long.
            NotFound: the object does not exist.
            StaleFence: the claim or the lock has ended.
        """
        value_checks.check_prefix(prefix)
        view, deleted, up_to_revision, after_name = self, 0, 0, ""
        while True:
            request = state_pb2.DeleteStatePrefixRequest(
                namespace=self._context.namespace,
                object_id=object_id,
                prefix=prefix,
                up_to_revision=up_to_revision,
                after_name=after_name,
            )
            try:
                done = await view._write(calls.DELETE_STATE_PREFIX, request, fence)
            except (NotApplied, Refused) as error:
                if deleted:
                    raise _after_deletes(error, deleted) from None
                raise
            deleted += done.deleted
            if not done.more:
                return deleted
            view = State(self._context.of(done.header.cluster_id), self._fence)
            up_to_revision, after_name = done.up_to_revision, done.after_name

    async def commit(self, steps: Sequence[Step], *, fence: AnyFence | None = None) -> Committed:
        """Compares and changes values of several objects at one revision, or does nothing.

        All expectations are compared with the state before the commit. If one fails, the result
        is false. A key may be expected once, and written, added to or deleted once.

        Args:
            steps: up to 256 :class:`~holdfast.commit.Step`, with 8 MiB of names, keys and values,
                and with up to 8 adds.
            fence: write only while this claim, or this lock, is held.

        Raises:
            BadRequest: a name is empty or too long, or a key is expected twice or written twice.
            LimitReached: the commit is too large.
            OtherCluster: an expected revision is of a cluster that was replaced. Read again.
            Refused: an add has failed as :meth:`add` would; ``fields["nth"]`` is its step's index.
            StaleFence: the claim or the lock has ended.
        """
        request = state_pb2.CommitStateRequest(
            namespace=self._context.namespace,
            steps=commit.steps_to_wire(steps),
        )
        view = self
        if revisions := [step.expect_revision for step in request.steps if step.expect_revision]:
            # A commit has no id that would tie it to the cluster of these revisions.
            self._context.engine.runtime.pool.check_revisions(revisions)
            view = self.for_kept_ids()
        return commit.from_wire(await view._write(calls.COMMIT_STATE, request, fence))

    async def list_objects(self) -> list[Object]:
        """Lists all objects of the namespace by id.

        Reads pages of 1,000 objects, each of them linearizable; later pages may or may not include
        changes made in the meantime.
        """
        objects: list[Object] = []
        async for page in paging.pages(
            await self._read_objects(0),
            lambda page: page.objects,
            lambda last: self._read_objects(last.object_id),
        ):
            objects += _objects(page.objects)
        return objects

    async def list_objects_page(self, after: int = 0, limit: int = 0) -> Page[Object]:
        """Returns up to ``limit`` objects with ids above ``after``; 0 means 1,000, the maximum."""
        got = await self._read_objects(after, limit)
        return Page(_objects(got.objects), got.more, got.header.revision)

    async def list_state(self, object_id: int, *, prefix: str = "") -> list[StateItem]:
        """Lists all key/value pairs of an object by name, in pages as in ``list_objects``.

        With a ``prefix``, it lists only the keys that begin with it.

        Raises:
            NotFound: the object does not exist.
        """
        items: list[StateItem] = []
        async for page in paging.pages(
            await self._read_state(object_id, prefix, ""),
            lambda page: page.items,
            lambda last: self._read_state(object_id, prefix, last.name),
        ):
            items += map(_item, page.items)
        return items

    async def list_state_page(
        self, object_id: int, after: str = "", limit: int = 0, *, prefix: str = ""
    ) -> Page[StateItem]:
        """Returns up to ``limit`` key/value pairs of an object with names after ``after``.

        A limit of 0 means 1,000, the maximum. A page also ends after 1 MiB of values. ``prefix``
        is as for :meth:`list_state`.

        Raises:
            NotFound: the object does not exist.
        """
        got = await self._read_state(object_id, prefix, after, limit)
        return Page([_item(row) for row in got.items], got.more, got.header.revision)

    async def export(self) -> Export:
        """Exports all rows of the namespace with their ids, at one revision."""
        return await transfer.export(self._context)

    async def import_rows(self, rows: Sequence[Row]) -> int:
        """Imports rows with their ids, all or none; returns the number of new rows.

        Skips rows that already exist with the same content, so an import can be repeated. Ids that
        the cluster assigns later are above all imported ones. Up to 1,000 rows and 2 MiB; a row
        counts as its names, its value and 40 bytes.

        Raises:
            Refused: as ``IMPORT_CONFLICT`` if a row conflicts with an existing one; see the fields
                ``nth``, which counts from 0, ``row`` and ``found``.
            NotFound: a value comes before its object.
            BadRequest: a limit is exceeded.
        """
        request = transfer.import_request(self._context.namespace, rows)
        return (await self._write(calls.IMPORT, request, None)).written

    async def _read_objects(self, after: int, limit: int = 0) -> state_pb2.ListObjectsResponse:
        request = state_pb2.ListObjectsRequest(
            namespace=self._context.namespace, after_object_id=after, limit=limit
        )
        return await self._context.read(calls.LIST_OBJECTS, request)

    async def _read_state(
        self, object_id: int, prefix: str, after: str, limit: int = 0
    ) -> state_pb2.ListStateResponse:
        request = state_pb2.ListStateRequest(
            namespace=self._context.namespace,
            object_id=object_id,
            after_name=after,
            limit=limit,
            prefix=prefix,
        )
        return await self._context.read(calls.LIST_STATE, request)

    def _write(self, call: Call[Req, Res], request: Req, fence: AnyFence | None) -> Awaitable[Res]:
        explicit = self._fence if fence is None else fences.joined(self._fence, fence)
        if explicit is not None:
            fences.put(request, explicit)
        return self._context.write(call, request)

    async def _edit(
        self,
        object_id: int,
        name: str,
        expire: float | None,
        fence: AnyFence | None,
        *,
        add: int | None = None,
        append: bytes | None = None,
    ) -> state_pb2.EditStateResponse:
        request = state_pb2.EditStateRequest(
            namespace=self._context.namespace,
            object_id=object_id,
            name=name,
            add=add,
            append=append,
            expire_ms=value_checks.expire_ms(expire),
        )
        return await self._write(calls.EDIT_STATE, request, fence)

    def _object_request(
        self, name: str, class_name: str, *, only_existing: bool
    ) -> state_pb2.GetObjectIdRequest:
        return state_pb2.GetObjectIdRequest(
            namespace=self._context.namespace,
            name=name,
            class_name=class_name,
            only_existing=only_existing,
        )


def _after_deletes(error: NotApplied | Refused, deleted: int) -> OutcomeUnknown | Refused:
    """The error of a delete by prefix whose earlier writes were applied."""
    before = f"after {deleted:,} values were deleted"
    if isinstance(error, NotApplied):
        return OutcomeUnknown(f"{error.summary}, {before}", error.attempts, error.header)
    error.applied, error.message = Applied.UNKNOWN, f"{before}: {error.message}"
    error.fields = {**error.fields, "deleted": str(deleted)}
    return error


def _objects(rows: Sequence[state_pb2.ObjectItem]) -> list[Object]:
    return [Object(row.object_id, row.name, row.class_name) for row in rows]


def _item(row: state_pb2.StateItem) -> StateItem:
    item = StateItem(row.name, row.value, row.mod_revision)
    return value_checks.with_remaining(item, row) if row.remaining_ms else item
