"""Prints the licence texts of the crates that the command ``holdfast`` links on this platform.

The versions are those of ``Cargo.lock``. cargo downloads missing sources, and compiles nothing.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[2]
_FILE_NAME = re.compile(
    r"((un)?licen[cs]e|copying|copyright|notice)(?![a-z]|.*\.rs$)", re.IGNORECASE
)
_HEAD = """\
Libraries in the command holdfast

The command contains Rust's standard library (MIT OR Apache-2.0) and the crates
below, unmodified. The source of each crate, including those under the Mozilla
Public License, is in its repository, and in Cargo's public registry under the
listed name and version.

The licence texts follow the list. Where a library offers a choice of licences,
all of its texts are included.
"""


@dataclass(frozen=True)
class Crate:
    """One version of a library."""

    title: str
    licence: str
    repository: str | None
    directory: Path


def linked_crates() -> list[Crate]:
    """The command's libraries, without our own and those that only run in the compiler."""
    # Only `tree` resolves the features of a single package.
    tree = _cargo("tree", "--package=holdfast-cli", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(_cargo("metadata", "--format-version=1", "--filter-platform=host-tuple"))
    return [
        Crate(title, one["license"], one["repository"], Path(one["manifest_path"]).parent)
        for one in metadata["packages"]
        if one["source"] and (title := f"{one['name']} v{one['version']}") in linked
    ]


def notices(crates: list[Crate]) -> str:
    """Lists the crates, and then each distinct text once. Exits if a crate has no text."""
    users: dict[str, list[str]] = {}
    for crate in crates:
        for name, file in (_files(crate) or _substitutes(crate, crates)).items():
            text = file.read_text(encoding="utf-8").strip("\n")
            users.setdefault(text, []).append(f"{crate.title}: {name}")
    lines = [_HEAD]
    lines += [f"{one.title}: {one.licence}  {one.repository or ''}".rstrip() for one in crates]
    for text, names in users.items():
        lines += ["", "=" * 79, *names, "-" * 79, text]
    return "\n".join(lines) + "\n"


def _files(crate: Crate) -> dict[str, Path]:
    # Bundled code, such as jemalloc, has its licence in a subdirectory.
    found = (file for file in crate.directory.rglob("*") if _FILE_NAME.match(file.name))
    return {
        str(file.relative_to(crate.directory)): file for file in sorted(found) if file.is_file()
    }


def _substitutes(crate: Crate, crates: list[Crate]) -> dict[str, Path]:
    """The texts for a crate that was published without any."""
    for other in crates:
        is_sibling = crate.repository and other.repository == crate.repository
        if is_sibling and other.licence == crate.licence and (files := _files(other)):
            return {f"{name} of {other.title}": file for name, file in files.items()}
    # Unlike MIT, this licence has the same text for every author.
    if " AND " not in crate.licence and "Apache-2.0" in re.split(" OR |/", crate.licence):
        return {"Apache-2.0": _ROOT / "LICENSE-APACHE"}
    raise SystemExit(f"error: {crate.title} has no text of {crate.licence} in {crate.directory}")


def _cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked", "--quiet"]
    try:
        return subprocess.check_output(command, cwd=_ROOT, encoding="utf-8")
    except FileNotFoundError:
        raise SystemExit("error: cargo is needed to find the licences; install Rust") from None


if __name__ == "__main__":
    sys.stdout.buffer.write(notices(linked_crates()).encode())
