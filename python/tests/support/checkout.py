"""Locates the repository, its releases, and the program under test."""

from __future__ import annotations

import functools
import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[3]
TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
RELEASES: dict[str, str] = dict(
    line.split()
    for line in (ROOT / ".config/releases.txt").read_text().splitlines()
    if not line.startswith("#")
)
"""The commit of each released version, oldest first."""
PREVIOUS = list(RELEASES)[-1]
"""The only release that this one must run beside."""


class NoProgram(Exception):
    """The program under test is missing, or cannot be built."""


@functools.cache
def binary() -> str:
    """The server and command line program: the one that is named, or else that of this source."""
    if named := os.environ.get("HOLDFAST_BINARY"):
        if not (ROOT / named).is_file():
            raise NoProgram(f"HOLDFAST_BINARY names {ROOT / named}, which is not a file")
        return str(ROOT / named)
    build = ["cargo", "build", "--package", "holdfast-cli", "--no-default-features"]
    try:
        subprocess.run([*build, "--target-dir", str(TARGET)], cwd=ROOT, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoProgram(f"cannot build the server; HOLDFAST_BINARY may name one: {error}") from None
    return str(TARGET / "debug/holdfast")


def library_user() -> str:
    """The test program that uses the Rust client: the one beside the server, or a debug build."""
    for directory in (Path(binary()).parent, TARGET / "debug"):
        if (program := directory / "holdfast-library-user").is_file():
            return str(program)
    build = "cargo build -p holdfast-cluster-tests --features system --bin holdfast-library-user"
    raise NoProgram(f"{program} is missing; run {build}")
