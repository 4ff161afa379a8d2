"""Reads the pages of a list, one page ahead: the node prepares the next while this one is decoded.

Each page is still requested only after the previous one has arrived, so revisions never fall.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Protocol, TypeVar

from holdfast._engine import task
from holdfast._engine.task import wait

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Sequence


class _Page(Protocol):
    @property
    def more(self) -> bool: ...


Page = TypeVar("Page", bound=_Page)
Row = TypeVar("Row")


async def pages(
    first: Page,
    rows: Callable[[Page], Sequence[Row]],
    read_after: Callable[[Row], Coroutine[Any, Any, Page]],
) -> AsyncIterator[Page]:
    """Yields the first page and all that follow it.

    If the iteration is left early, the read in flight ends by its deadline and is ignored.
    """
    page = first
    while page.more and rows(page):
        reading = task.start(read_after(rows(page)[-1]))
        yield page
        page = await wait(reading)
    yield page
