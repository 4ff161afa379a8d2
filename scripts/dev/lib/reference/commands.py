"""The page of the commands, parsed from what ``holdfast help`` prints."""

from __future__ import annotations

import re
import subprocess
import textwrap
from collections.abc import Iterator

from reference.markdown import code, escaped, link, table

INTRODUCTION = """\
`holdfast help COMMAND` prints the same text.
Durations have a unit, as in `500ms` or `10s`.
The [runbook](../operating/runbook.md) explains each error code, and so does \
`holdfast help CODE`."""
COMMON = "Common options"
_SECTION = re.compile(r"^(?=[A-Z][\w ,]*:$|Usage: )", re.MULTILINE)
_COMMAND = re.compile(r"^  (\S+) +(.*(?:\n {3,}.*)*)", re.MULTILINE)
_OPTION = re.compile(r"^ {2,6}([-<\[].*)(\n {10}.*(?:\n {10}.*|\n$)*)", re.MULTILINE)
_NOTE = re.compile(r"\[(default|alias|aliases|possible values): (.*?)\]")


def page(binary: str) -> Iterator[str]:
    """The blocks of the page."""
    root = _help(binary, [])
    # The group "state" has no options of its own.
    state = _help(binary, ["state"])
    common = _options(state[COMMON]) + _options(state["Options"])
    groups = {title: _commands(root, title) for title in root if title.startswith("Commands")}
    yield from ("# Command reference", INTRODUCTION)
    for title, names in groups.items():
        yield from (f"{title}:", _overview([], names))
    yield from ("## Exit codes", code(textwrap.dedent(root["Exit codes"])))
    yield f"## {COMMON}"
    yield "Each command lists those that it takes. They may also stand before the command."
    yield table(("option", "meaning"), common)
    for names in groups.values():
        for name in names:
            yield from _command(binary, [name], common)


def _command(binary: str, words: list[str], common: list[tuple[str, str]]) -> Iterator[str]:
    sections = _help(binary, words)
    names = _commands(sections)
    yield f"{'##' if len(words) == 1 else '###'} holdfast {' '.join(words)}"
    yield _sentences(sections.pop(""))
    yield code(re.sub(r"\n +", "\n", sections.pop("Usage")))
    yield _overview(words, names)
    taken = []
    for title, text in sections.items():
        options = _options(text)
        taken += [row for row in options if row in common]
        if options:
            head = title.lower().removesuffix("s")
            yield table((head, "meaning"), (row for row in options if row not in common))
            # Text without a title can follow the last option.
            rest = re.search(r"^\S.*", text, re.MULTILINE | re.DOTALL)
            yield code(rest[0]) if rest else ""
        elif title != "Commands":
            yield code(f"{title}:\n{text}")
    flags = [re.findall(r"--[\w-]+", row[0])[0] for row in common if row in taken]
    yield f"{link(COMMON)}: {', '.join(f'`{flag}`' for flag in flags)}."
    for name in names:
        yield from _command(binary, [*words, name], common)


def _help(binary: str, words: list[str]) -> dict[str, str]:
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


def _options(section: str) -> list[tuple[str, str]]:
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
