"""A backlog is read with few visits to the package's thread, and starves no other task."""

from __future__ import annotations

import sys

import pytest
from twisted.internet import defer

from holdfast._engine import task
from holdfast._engine.context import Context
from holdfast._facade import backlog
from holdfast._wire import calls
from holdfast.transfer import ObjectRow, ValueRow
from holdfast.watch import StateFilter
from tests.support.flavours import Asyncio, Twisted, got, in_flavours, until
from tests.support.scale import NEVER

RUN = 4
KEYS = [f"{n:02}" for n in range(6 * RUN)]


@pytest.fixture(autouse=True)
def _short_runs(monkeypatch):
    monkeypatch.setattr(backlog, "RUN_ITEMS_MAX", RUN)
    monkeypatch.setattr(backlog, "RUN_SECONDS_MAX", NEVER)


@pytest.fixture(params=["watch", "follower"])
def source(request):
    return request.param


def in_readers(*kinds):
    """As ``in_flavours``, once for a watch and once for a follower."""
    return lambda function: pytest.mark.usefixtures("source")(in_flavours(*kinds)(function))


@pytest.fixture
def open_reader(source, client, object_id):
    """Returns a coroutine function that opens a reader. One response brings all of ``KEYS``."""
    if source == "watch":
        client.state.import_rows([ValueRow(object_id, key, b"") for key in KEYS])
        since = client.state.get(object_id, KEYS[0]).mod_revision
        return lambda own: got(own.watch(StateFilter(object_id), from_revision=since))
    for key in KEYS:
        client.state.set(object_id, key, b"")
    return lambda own: got(own.state.follow(object_id))


def key_of(item):
    [key] = item.values if hasattr(item, "values") else [item.event.name]
    return key


def ways(reader):
    """The calls for the next item: the method, and the step of a loop."""
    return [reader.next, getattr(reader, "__anext__", None) or reader.__next__]


@in_readers()
async def test_a_backlog_needs_few_visits_to_the_thread(flavour, own, open_reader, monkeypatch):
    hand_over, visits = task.hand_over, []
    monkeypatch.setattr(task, "hand_over", lambda *work: visits.append(work) or hand_over(*work))
    for way in (0, 1):
        take = ways(await open_reader(own))[way]
        visits.clear()
        assert [key_of(await got(take())) for _ in KEYS] == KEYS
        assert len(visits) == (len(KEYS[:: RUN + 1]) if isinstance(flavour, Twisted) else 1)


async def longest_run(flavour, take):
    """The most items in a row between two rounds of the event loop."""
    runs, is_reading = [0], True

    async def other():
        while is_reading:
            runs.append(0)
            await flavour.wait(task.done(None))

    running = flavour.start(other())
    for _ in KEYS:
        await take()
        runs[-1] += 1
    is_reading = False
    await running
    return max(runs)


@in_readers(Asyncio, Twisted)
async def test_other_tasks_run_after_some_items_or_some_time(
    flavour, own, open_reader, monkeypatch
):
    for seconds, longest in [(NEVER, RUN + 1), (0.0, 1)]:
        monkeypatch.setattr(backlog, "RUN_SECONDS_MAX", seconds)
        for way in (0, 1):
            take = ways(await open_reader(own))[way]
            # The other task needs up to two rounds for a step.
            assert await longest_run(flavour, take) <= 2 * longest


# guarantee: ordered-watches, follow
@in_readers(Asyncio, Twisted)
async def test_a_reader_that_is_cancelled_in_a_backlog_loses_nothing(flavour, own, open_reader):
    async def read(take, seen):
        while True:
            seen.append(key_of(await take()))

    for way in (0, 1):
        take, seen = ways(await open_reader(own))[way], []
        reading = flavour.start(read(take, seen))
        while not seen:
            await flavour.wait(task.done(None))
        reading.cancel()
        with pytest.raises(flavour.Cancelled):
            await reading
        assert len(seen) < len(KEYS)
        assert seen + [key_of(await take()) for _ in KEYS[len(seen) :]] == KEYS


@in_readers(Twisted)
async def test_callbacks_can_cancel_the_next_item_and_do_not_recurse(own, open_reader):
    reader, ended, seen, depths = await open_reader(own), defer.Deferred(), [], set()

    def handle(item):
        seen.append(key_of(item))
        depths.add(depth(sys._getframe()))
        if seen == KEYS:
            ended.callback(None)
            return
        unwanted = reader.next().addCallback(seen.append)
        unwanted.addErrback(lambda failure: failure.trap(defer.CancelledError)).cancel()
        reader.next().addCallback(handle).addErrback(ended.errback)

    def depth(frame):
        return 0 if frame is None else 1 + depth(frame.f_back)

    reader.next().addCallback(handle).addErrback(ended.errback)
    await ended
    assert len(depths) == 1


@pytest.fixture
def short_pages(monkeypatch):
    """Lets a page of a list have two rows. Returns the requests."""
    read, requests = Context.read, []
    fields = {calls.LIST_OBJECTS: "objects", calls.LIST_STATE: "items", calls.LIST_LOCKS: "locks"}

    async def read_two(context, call, request):
        requests.append(request)
        page = await read(context, call, request)
        rows = getattr(page, fields[call])
        page.more = len(rows) > 2
        del rows[2:]
        return page

    monkeypatch.setattr(Context, "read", read_two)
    return requests


# guarantee: consistent-pages
def test_lists_have_the_rows_of_all_pages(client, short_pages):
    names = list("abcde")
    client.state.import_rows([ObjectRow(n, name, "A") for n, name in enumerate(names, 1)])
    client.state.import_rows([ValueRow(1, name, b"") for name in names])
    for name in names:
        client.locks.hold(name, ttl=NEVER)
    state = client.state
    for listed in (state.list_objects(), state.list_state(1), client.locks.list_locks()):
        assert [one.name for one in listed] == names
    assert len(short_pages) == 3 * 3


def test_the_next_page_is_requested_before_this_one_is_decoded(
    client, object_id, short_pages, monkeypatch
):
    client.state.import_rows([ValueRow(object_id, name, b"") for name in "abcde"])
    monkeypatch.setattr("holdfast.state._item", lambda _: len(short_pages))
    assert client.state.list_state(object_id) == [2, 2, 3, 3, 3]


@in_flavours(Asyncio, Twisted)
async def test_a_list_lets_other_tasks_run_and_can_be_cancelled(
    flavour, own, object_id, monkeypatch
):
    await own.state.import_rows([ValueRow(object_id, name, b"") for name in "ab"])
    read, pages = Context.read, []

    def read_first_page(context, call, request):
        request.limit, request.after_name = 1, ""
        pages.append(request)
        return read(context, call, request)

    monkeypatch.setattr(Context, "read", read_first_page)
    endless = flavour.start(own.state.list_state(object_id))
    await until(flavour, lambda: len(pages) > 2)
    endless.cancel()
    with pytest.raises(flavour.Cancelled):
        await endless
    await own.state.set(object_id, "c", b"")
    asked = len(pages)
    await own.state.set(object_id, "d", b"")
    assert len(pages) == asked
