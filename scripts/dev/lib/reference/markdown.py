"""Pieces of GitHub's Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence


def escaped(text: str) -> str:
    """Escapes what would be read as markup, except for `code` and *emphasis*."""
    return re.sub(r"(`[^`]*`|\*\w[\w ]*\*)|[<*]", lambda found: found[1] or "\\" + found[0], text)


def code(text: str, language: str = "text") -> str:
    """A fenced block."""
    return f"```{language}\n{text}\n```"


def anchor(heading: str) -> str:
    """The anchor of a heading, without its ``#``."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def link(heading: str, text: str = "") -> str:
    """A link to a heading of the same page."""
    return f"[{text or heading}](#{anchor(heading)})"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table without its empty columns; the empty string if there are no rows."""
    cells = [[" ".join(cell.split()).replace("|", "\\|") for cell in row] for row in rows]
    columns = [column for column in zip(head, *cells) if any(column[1:])]
    lines = ["| " + " | ".join(row) + " |" for row in zip(*columns)]
    return "\n".join([lines[0], "|---" * len(columns) + "|", *lines[1:]]) if lines else ""
