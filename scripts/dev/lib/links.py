#!/usr/bin/env python3
"""Checks that every relative link in the Markdown files leads to a file, and to its heading.

usage: scripts/dev/lib/links.py

Prints each broken link with its file and line, and exits with 1 if there is one.
Links to other hosts are not followed.
"""

from __future__ import annotations

import functools
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[3]
CODE_BLOCK = re.compile(r"^ *(`{3,}).*?^ *\1", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"(`+).+?\1")
# The target of [text](target), or of the definition [name]: target.
TARGET = re.compile(r"(?:\]\(|^\[[^\]]+\]: +)([^\s)]+)")
HEADING = re.compile(r"^#{1,6} +(.+?) *$", re.MULTILINE)
HTML_ANCHOR = re.compile(r'<a (?:id|name)="([^"]+)"')


def main() -> int:
    """Checks the files that git does not ignore, also outside a repository."""
    command = ["git", "grep", "--no-index", "--exclude-standard", "-lz", "", "--", "*.md"]
    names = subprocess.check_output(command, cwd=ROOT, encoding="utf-8").split("\0")
    pages = [ROOT / name for name in names if (ROOT / name).is_file()]
    broken = [line for page in pages for line in broken_links(page)]
    for line in broken:
        print(line, file=sys.stderr)
    return 1 if broken else 0


def broken_links(page: Path) -> Iterator[str]:
    """Yields a message for each link of a page that leads nowhere."""
    for number, line in enumerate(prose(page).split("\n"), start=1):
        for target in TARGET.findall(CODE_SPAN.sub("", line)):
            url = urlsplit(target)
            if url.scheme or url.netloc:
                continue
            file = page.parent / unquote(url.path) if url.path else page
            place = f"{page.relative_to(ROOT)}:{number}: {target}"
            if not file.exists():
                yield f"{place}: no such file"
            elif (
                url.fragment and file.suffix == ".md" and unquote(url.fragment) not in anchors(file)
            ):
                yield f"{place}: no such heading"


@functools.cache
def anchors(page: Path) -> set[str]:
    """Returns the anchors of a page as GitHub makes them: a repeated heading gets -1, -2, …."""
    text = prose(page)
    found = set(HTML_ANCHOR.findall(text))
    seen: Counter[str] = Counter()
    for heading in HEADING.findall(text):
        slug = anchor(heading)
        found.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
        seen[slug] += 1
    return found


def anchor(heading: str) -> str:
    """Returns the anchor of the first heading with this text."""
    words = re.sub(r"\]\([^)]*\)", "", heading).lower()
    return re.sub(r"[^\w\- ]", "", words).replace(" ", "-")


def prose(page: Path) -> str:
    """Returns a page with empty lines in place of its code blocks."""
    return CODE_BLOCK.sub(lambda block: "\n" * block[0].count("\n"), page.read_text("utf-8"))


if __name__ == "__main__":
    sys.exit(main())
