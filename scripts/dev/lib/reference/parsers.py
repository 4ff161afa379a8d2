"""The page of a command that is written in Python, from its ``argparse`` parser.

The layout of argparse's own help differs between versions of Python, so this reads the actions.
"""

from __future__ import annotations

import argparse
import importlib
import re
from collections.abc import Iterator

from reference.markdown import code, escaped, link, table

BUILDBOT = """\
[Buildbot on one machine](../buildbot/one-machine.md) shows how to use it.
[Errors](../buildbot/errors.md) explains each error code, and so does `holdfast help CODE`."""
SITE = """\
[Buildbot on three machines](../buildbot/three-machines.md) shows how to use it.
Every command needs root.
Its errors have no names; [Errors](../buildbot/errors.md) explains its exit codes."""


def page(module: str, introduction: str) -> Iterator[str]:
    """The blocks of the page for the ``parser()`` of a module."""
    root = importlib.import_module(module).parser()
    commands = next(x.choices for x in root._actions if isinstance(x, argparse._SubParsersAction))
    yield from (f"# {root.prog}", f"{root.description}\n{introduction}")
    rows = [
        (link(f"{root.prog} {name}", f"`{name}`"), _sentence(one.description))
        for name, one in commands.items()
    ]
    yield from (table(("command", "purpose"), rows), code(root.epilog.strip()))
    for name, one in commands.items():
        yield from _command(f"{root.prog} {name}", one)


def _command(title: str, parser: argparse.ArgumentParser) -> Iterator[str]:
    actions = [x for x in parser._actions if x.dest != "help" and x.help != argparse.SUPPRESS]
    places = [
        f"[{_name(x)}]" if x.nargs == "?" else _name(x) for x in actions if not x.option_strings
    ]
    yield from (f"## {title}", _sentence(parser.description or ""))
    yield code(" ".join([title, "[OPTIONS]", *places]))
    rows = [(f"`{_name(one)}`", _sentence((one.help or "") % vars(one))) for one in actions]
    yield table(("argument", "meaning"), rows)
    for group in parser._mutually_exclusive_groups:
        names = " and ".join(f"`{_name(one)}`" for one in group._group_actions)
        yield f"Give {'exactly' if group.required else 'at most'} one of {names}."


def _name(action: argparse.Action) -> str:
    value = "|".join(action.choices or ()) or action.metavar or action.dest.upper()
    flags = ", ".join(action.option_strings)
    return flags if action.nargs == 0 else f"{flags} {value}".strip()


def _sentence(text: str) -> str:
    text = re.sub(r"(?<!\S)--[a-z][\w=-]*", r"`\g<0>`", text)
    return escaped(f"{text[0].upper()}{text[1:]}.") if text else ""
