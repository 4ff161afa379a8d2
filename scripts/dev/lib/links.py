#!/usr/bin/env python3
"""Checks that every relative link in the Markdown files leads to a file, and to its heading.

It checks the same for each path that begins with ``docs/`` in any file, because programs print such
paths, and shipped files name them.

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
# A path from the root of the checkout. In a URL, it would belong to another project.
MANUAL_PATH = re.compile(r"\w+://\S+|\b(docs/[\w/@-]+\.\w+(?:#[\w-]+)?)")
# The tests of the scripts make up their own checkouts.
MADE_UP = "python/tests/quick/checks"
HEADING = re.compile(r"^#{1,6} +(.+?) *$", re.MULTILINE)
HTML_ANCHOR = re.compile(r'<a (?:id|name)="([^"]+)"')


def main() -> int:
    """Checks the files that git does not ignore, also outside a repository."""
    links = [line for page in files_with("", "*.md") for line in broken_links(page)]
    paths = [line for file in files_with("docs/", f":!{MADE_UP}") for line in broken_paths(file)]
    # A link on a page at the root is also such a path.
    broken = dict.fromkeys(links + paths)
    for line in broken:
        print(line, file=sys.stderr)
    return 1 if broken else 0


def files_with(text: str, pathspec: str) -> list[Path]:
    """Returns the text files that match git's pathspec, and contain the text."""
    command = ["git", "grep", "--no-index", "--exclude-standard", "-Ilz", text, "--", pathspec]
    names = subprocess.check_output(command, cwd=ROOT, encoding="utf-8").split("\0")
    return [ROOT / name for name in names if (ROOT / name).is_file()]


def broken_links(page: Path) -> Iterator[str]:
    """Yields a message for each link of a page that leads nowhere."""
    for number, line in enumerate(prose(page).split("\n"), start=1):
        for target in TARGET.findall(CODE_SPAN.sub("", line)):
            if fault := fault_of(target, page):
                yield f"{page.relative_to(ROOT)}:{number}: {target}: {fault}"


def broken_paths(file: Path) -> Iterator[str]:
    """Yields a message for each path into the manual that leads nowhere."""
    for number, line in enumerate(file.read_text("utf-8").split("\n"), start=1):
        for target in filter(None, MANUAL_PATH.findall(line)):
            if fault := fault_of(target, ROOT / "README.md"):
                yield f"{file.relative_to(ROOT)}:{number}: {target}: {fault}"


def fault_of(target: str, page: Path) -> str | None:
    """Says why a link on this page leads nowhere, if it does."""
    url = urlsplit(target)
    if url.scheme or url.netloc:
        return None
    file = page.parent / unquote(url.path) if url.path else page
    if not file.exists():
        return "no such file"
    if url.fragment and file.suffix == ".md" and unquote(url.fragment) not in anchors(file):
        return "no such heading"
    return None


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
