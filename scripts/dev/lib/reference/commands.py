"""The page of the commands, parsed from what ``holdfast help`` prints."""

from __future__ import annotations

import functools
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterable, Iterator

from reference.markdown import code, escaped, link, table

INTRODUCTION = """\
`holdfast help COMMAND` prints the same text.
Most commands also take [common options](#common-options).
Durations have a unit, as in `500ms` or `10s`.
The [runbook](../operating/runbook.md) explains each error code, and so does \
`holdfast help CODE`."""
COMMON = "Common options"
Row = tuple[str, str]
"""An option and its meaning."""
_SECTION = re.compile(r"^(?=[A-Z][\w ,]*:$|Usage: )", re.MULTILINE)
_COMMAND = re.compile(r"^  (\S+) +(.*(?:\n {3,}.*)*)", re.MULTILINE)
_OPTION = re.compile(r"^ {2,6}([-<\[].*)(\n {10}.*(?:\n {10}.*|\n$)*)", re.MULTILINE)
_NOTE = re.compile(r"\[(default|alias|aliases|possible values): (.*?)\]")


def page(binary: str) -> Iterator[str]:
    """The blocks of the page."""
    root = _help(binary)
    # "state" and "ps" have only common options: those for any cluster, and those for a local one.
    common = list(dict.fromkeys(_rows(binary, "state") + _rows(binary, "ps")))
    groups = {title: _commands(root, title) for title in root if title.startswith("Commands")}
    names = [name for group in groups.values() for name in group]
    yield from ("# Command reference", INTRODUCTION)
    for title, group in groups.items():
        yield from (f"{title}:", _overview([], group))
    yield from ("## Exit codes", code(textwrap.dedent(root["Exit codes"])))
    yield from _common(binary, names, common)
    for name in names:
        yield from _command(binary, [name], common)


def _common(binary: str, names: list[str], common: list[Row]) -> Iterator[str]:
    """One table for each set of commands that share some options."""
    yield f"## {COMMON}"
    yield (
        "The commands below do not list these options again.\n"
        "A command's subcommands take them too, and they may also stand before the command."
    )
    tables: dict[tuple[str, ...], list[Row]] = {}
    for row in common:
        takers = tuple(name for name in names if row in _rows(binary, name))
        tables.setdefault(takers, []).append(row)
    for takers in sorted(tables, key=len, reverse=True):
        whose = "every command" if len(takers) == len(names) else _listed(takers)
        yield from (f"Options of {whose}:", table(("option", "meaning"), tables[takers]))


def _command(binary: str, words: list[str], common: list[Row]) -> Iterator[str]:
    sections, rows = dict(_help(binary, *words)), set(_rows(binary, *words))
    if rows & set(common) != set(_rows(binary, words[0])) & set(common):
        sys.exit(f"holdfast {' '.join(words)} has other common options than holdfast {words[0]}")
    is_like_serve = words != ["serve"] and rows >= set(_rows(binary, "serve"))
    stated = common + _rows(binary, "serve") if is_like_serve else common
    names = _commands(sections)
    yield f"{'##' if len(words) == 1 else '###'} holdfast {' '.join(words)}"
    yield _sentences(sections.pop(""))
    yield code(re.sub(r"\n +", "\n", sections.pop("Usage")))
    yield _overview(words, names)
    for title, text in sections.items():
        options = _options(text)
        if options:
            head = title.lower().removesuffix("s")
            yield table((head, "meaning"), (row for row in options if row not in stated))
            # Text without a title can follow the last option.
            rest = re.search(r"^\S.*", text, re.MULTILINE | re.DOTALL)
            yield code(rest[0]) if rest else ""
        elif title != "Commands" and not (is_like_serve and title in _help(binary, "serve")):
            yield code(f"{title}:\n{text}")
    if is_like_serve:
        yield f"It also takes all options of {link('holdfast serve', '`holdfast serve`')}."
    for name in names:
        yield from _command(binary, [*words, name], common)


def _listed(names: Iterable[str]) -> str:
    return " and ".join(", ".join(f"`{name}`" for name in names).rsplit(", ", 1))


def _rows(binary: str, *words: str) -> list[Row]:
    """All arguments and options of a command."""
    return [row for text in _help(binary, *words).values() for row in _options(text)]


@functools.cache
def _help(binary: str, *words: str) -> dict[str, str]:
    """The sections of a command's help by their titles; the description has the empty title."""
    # Clap would print the values of variables, and wrap at the width of a terminal on any stream.
    printed = subprocess.run(
        [binary, "help", *words],
        env={},
        input="",
        capture_output=True,
        encoding="utf-8",
        check=True,
    )
    about, *sections = _SECTION.split(printed.stdout)
    parts = (section.partition(":") for section in sections)
    return {"": about.strip(), **{title: text[1:].rstrip() for title, _, text in parts}}


def _commands(sections: dict[str, str], title: str = "Commands") -> dict[str, str]:
    return dict(_COMMAND.findall(sections.get(title, "")))


def _overview(words: list[str], commands: dict[str, str]) -> str:
    rows = [
        (link(" ".join(["holdfast", *words, name]), f"`{name}`"), _sentences(about))
        for name, about in commands.items()
    ]
    return table(("command", "purpose"), rows)


def _options(section: str) -> list[Row]:
    return [(f"`{name}`", _sentences(text)) for name, text in _OPTION.findall(section)]


def _sentences(text: str) -> str:
    """Clap's text on one line, with its notes such as ``[default: 3]`` as sentences."""
    text = re.sub(r"(?m)^ +- (\S+): +(.*(?:\n {12,}\S.*)*)", r"`\1`: \2.", text)
    # From here on, a line is a sentence.
    text = " ".join(text.split()).replace("Possible values:", "\n")
    text = re.sub(r"\[env: (\w+)=?\]", r"\nVariable: \1", text)
    text = _NOTE.sub(lambda note: f"\n{note[1].capitalize()}: {note[2]}", text)
    text = re.sub(r"(?<!\S)(--[a-z][\w-]*|HOLDFAST_\w+)", r"`\1`", text)
    return escaped(" ".join(line.strip().rstrip(".") + "." for line in text.splitlines() if line))
