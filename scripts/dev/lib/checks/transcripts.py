"""Compares the command transcripts of a release with what their commands give now.

Only the facts that a script may rely on count: exit codes, error codes, and the old fields of JSON
objects. ``cluster-tests/tests/quick/commands/transcripts/mod.rs`` has the format of a transcript.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

_COMMAND = re.compile(r"^\$ .*\n(?:[>|!].*\n)*", re.MULTILINE)
_CODES = re.compile(r"^[$>] .*  # (exit \d+)$|^\| (?:.*, )?(exit \d+)$|(error\[[\w-]+\])")
"""A command's exit code, one that it prints with ``echo exit $?``, or an error code."""
_WORDING = ("what", "cause", "help")
"""The fields of an error that are sentences."""


def read(folder: Path) -> dict[Path, str]:
    """Returns the transcripts below a folder, and marks their files as not yet recorded again."""
    found = {file: file.read_text("utf-8") for file in sorted(folder.rglob("*.txt"))}
    for file in found:
        os.utime(file, (0, 0))
    return found


def outcomes(folder: Path, old: dict[Path, str]) -> Iterator[tuple[str, str]]:
    """The id and the outcome of each command, once the tests have recorded the files again.

    An id is ``FILE:LINE:``. It is just the file if that was not recorded. Prints each difference.
    """
    for file, text in old.items():
        name = file.relative_to(folder)
        if not file.stat().st_mtime:
            print(f"{name} did not run to its end")
            yield str(name), "failed"
            continue
        now = _COMMAND.findall(file.read_text("utf-8"))
        for then, found in zip(_COMMAND.finditer(text), now, strict=True):
            line = text.count("\n", 0, then.start()) + 1
            is_kept = _is_within(_facts(then[0]), _facts(found))
            if not is_kept:
                print(f"{name}:{line}: was\n{then[0]}and is now\n{found}")
            yield f"{name}:{line}:", "passed" if is_kept else "failed"


def _facts(command: str) -> dict[str, list[Any]]:
    lines = command.split("\n")
    matches = (_CODES.search(line) for line in lines)
    facts = {"codes": [found[found.lastindex or 0] for found in matches if found]}
    for stream in "|!":
        objects = [_object(line[1:]) for line in lines if line.startswith(stream)]
        if any(objects):
            facts[stream] = list(filter(None, objects))
    return facts


def _object(line: str) -> dict[str, Any] | None:
    """The JSON object on a line, which may also be some fields that ``grep`` has cut out."""
    text = line.strip().removesuffix(",").replace(", }", "}")
    try:
        found = json.loads(f"{{{text}}}" if text.startswith('"') else text)
    except ValueError:
        return None
    return found if isinstance(found, dict) else None


def _is_within(old: Any, new: Any) -> bool:
    """Whether two values are equal, but for the wording of errors and new fields of objects."""
    if type(old) is not type(new):
        return False
    if isinstance(old, dict):
        free = _WORDING if old.get("schema") == "holdfast.error/v1" else ()
        return all(key in new and (key in free or _is_within(old[key], new[key])) for key in old)
    if isinstance(old, list):
        return len(old) == len(new) and all(map(_is_within, old, new))
    return bool(old == new)
