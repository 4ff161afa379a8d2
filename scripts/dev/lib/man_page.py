"""Prints the man page holdfast(1), made from the help of every command.

usage: man_page.py BINARY
"""

from __future__ import annotations

import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass

_FILES = {
    "/etc/holdfast/holdfast.toml": "Settings of the node that holdfast.service runs.",
    "/etc/holdfast/admin.credential": "The credential of commands that name no cluster.",
    "/var/lib/holdfast": "Its data. Removing or purging the package keeps it.",
    "/var/lib/holdfast-backups": "The backups that holdfast-backup.timer takes.",
    "/usr/share/holdfast": "Alert rules for Prometheus, and a dashboard for Grafana.",
}


@dataclass
class Help:
    """The output of ``--help``."""

    about: str
    usage: str
    sections: dict[str, str]
    """The text under each heading."""

    @classmethod
    def of(cls, binary: str, command: list[str]) -> Help:
        """Runs the binary, without variables, because the help shows their values."""
        text = subprocess.check_output([binary, *command, "--help"], env={}, encoding="utf-8")
        about, _, rest = text.partition("\nUsage: ")
        usage, *parts = re.split(r"^(\S.*):\n", rest, flags=re.MULTILINE)
        return cls(about, usage, dict(zip(parts[::2], parts[1::2])))

    def commands(self) -> list[str]:
        """The names of the subcommands."""
        lists = (text for heading, text in self.sections.items() if heading.startswith("Commands"))
        return re.findall(r"^  (\S+)", "".join(lists), flags=re.MULTILINE)

    def arguments(self) -> dict[str, str]:
        """The description of each argument and option."""
        found: dict[str, str] = {}
        for heading, text in self.sections.items():
            if heading == "Arguments" or "options" in heading.lower():
                parts = re.split(r"^ {2,6}(\S.*)\n", text, flags=re.MULTILINE)
                found.update(zip(parts[1::2], parts[2::2]))
        return found


def page(binary: str) -> Iterator[str]:
    """The lines of the page."""
    top = Help.of(binary, [])
    version = subprocess.check_output([binary, "--version"], encoding="utf-8").strip()
    yield f'.TH HOLDFAST 1 "" "{version}" "User Commands"\n.ad l\n.nh'
    yield f".SH NAME\nholdfast \\- {_escape(top.about.strip())}"
    yield f".SH SYNOPSIS\n{_verbatim(top.usage)}"
    yield ".SH OPTIONS"
    yield from _list(top.arguments())
    yield ".SH COMMANDS"
    for name in top.commands():
        yield from _command(binary, [name], top.arguments())
    yield f'.SH "EXIT STATUS"\n{_verbatim(top.sections["Exit codes"])}'
    yield ".SH FILES"
    yield from _list(_FILES)
    yield '.SH "SEE ALSO"\n.B holdfast help\n.I CODE\nexplains an error and its remedy.'


def _command(binary: str, command: list[str], common: dict[str, str]) -> Iterator[str]:
    own = Help.of(binary, command)
    yield f'.SS "holdfast {_escape(" ".join(command))}"\n{_verbatim(own.usage)}'
    yield f".PP\n{_prose(own.about, '.PP')}"
    yield from _list(
        {
            name: text
            for name, text in own.arguments().items()
            if name not in common or _summary(text) != _summary(common[name])
        }
    )
    for heading, text in own.sections.items():
        if heading not in ("Arguments", "Commands") and "options" not in heading.lower():
            yield f".PP\n{_escape(heading)}:\n.RS\n{_verbatim(text)}\n.RE"
    for name in own.commands():
        yield from _command(binary, [*command, name], common)


def _summary(description: str) -> list[str]:
    """The words of a description, up to its variable or default."""
    return description.partition("[")[0].split()


def _list(items: dict[str, str]) -> Iterator[str]:
    for name, text in items.items():
        yield f".TP\n\\fB{_escape(name)}\\fR\n{_prose(text, '.br')}"


def _prose(text: str, between: str) -> str:
    """Lets man fill the paragraphs and the items of lists."""
    lines = "\n".join(line.strip() for line in text.strip().splitlines())
    return f"\n{between}\n".join(map(_escape, re.split(r"\n\n+|\n(?=- )", lines)))


def _verbatim(text: str) -> str:
    lines = re.sub(r"^ +holdfast", "holdfast", textwrap.dedent(text).strip(), flags=re.MULTILINE)
    return f".nf\n{_escape(lines)}\n.fi"


def _escape(text: str) -> str:
    """Escapes text for roff; see ``groff_man_style(7)``."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq")
    text = re.sub(r"[^\x00-\x7f]", lambda found: f"\\[u{ord(found[0]):04X}]", text)
    return re.sub(r"^\.", r"\\&.", text, flags=re.MULTILINE)


if __name__ == "__main__":
    print(*page(sys.argv[1]), sep="\n")
