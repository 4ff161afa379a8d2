"""Keeps compiled third-party crates and Python environments outside the checkout.

An entry is a directory ``KIND/KEY``. It is copied in and out, so checkouts never share files, and
it appears in one rename. Nothing of Holdfast's own code is stored. If the cache cannot be used, a
run says so and builds everything.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ENTRIES_MAX = 2
"""Entries of each kind: one for the main branch, and one for a change of the dependencies."""
_SHEBANG_PATH = re.compile(rb"\S{1,110}")
"""The path of an environment whose interpreter can stand in a script's first line."""


def root() -> Path:
    """The directory of the cache."""
    caches = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(os.environ.get("HOLDFAST_CACHE") or Path(caches, "holdfast-checks")).absolute()


@contextlib.contextmanager
def optional() -> Iterator[None]:
    """Turns an error of the cache into a warning."""
    try:
        yield
    except OSError as error:
        print(f"cache: continuing without {root()}: {str(error)[:300]}", file=sys.stderr)


def restore_crates() -> None:
    """Fills the build directory, unless something was built there."""
    built = _build_directory()
    if not built.exists():
        with optional(), _entry("crates", _crates_key()) as entry:
            if entry.exists():
                with _replacing(built) as new:
                    shutil.copytree(entry, new, symlinks=True)
                print(f"cache: third-party crates from {entry}")


def save_crates() -> None:
    """Stores the compiled third-party crates, unless the cache has them all."""
    built = _build_directory()
    with optional(), _entry("crates", _crates_key()) as entry:
        wanted = third_party(built)
        if all((entry / path).exists() for path in wanted):
            return
        with _replacing(entry) as new:
            # The entry may have what this run did not need, such as the crates for the lints.
            sources = dict.fromkeys(third_party(entry), entry) | dict.fromkeys(wanted, built)
            for path, source in sources.items():
                (new / path).parent.mkdir(parents=True, exist_ok=True)
                if (source / path).is_dir():
                    shutil.copytree(source / path, new / path, symlinks=True)
                else:
                    shutil.copy2(source / path, new / path)


def third_party(built: Path) -> list[Path]:
    """What cargo has made of registry packages, relative to its build directory."""
    packages = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    names = {package["name"] for package in packages if "source" in package}
    # Cargo names a unit PACKAGE-HASH, and puts that hash into the names of all its files.
    units = (unit.name.rpartition("-") for unit in built.glob(".fingerprint/*"))
    hashes = {unit_hash for package, _, unit_hash in units if package in names}
    return [
        path.relative_to(built)
        for folder in (".fingerprint", "build", "deps")
        for path in built.glob(f"{folder}/*")
        if path.name.partition(".")[0].rpartition("-")[2] in hashes
    ]


def restore_environment(environment: Path, made_of: str) -> None:
    """Replaces a virtual environment with the stored one that is made of the same, if any."""
    with optional(), _entry(f"python-{environment.name}", made_of.encode()) as entry:
        here = bytes(environment.resolve())
        if not entry.exists() or not _SHEBANG_PATH.fullmatch(here):
            return
        with _replacing(environment) as new:
            shutil.copytree(entry, new, symlinks=True)
            origin = (new / "origin").read_bytes()
            for script in (new / "bin").iterdir():
                is_own = script.is_file() and not script.is_symlink()
                if is_own and b"\0" not in (text := script.read_bytes()):
                    script.write_bytes(text.replace(origin, here))


def save_environment(environment: Path, made_of: str) -> None:
    """Stores a new virtual environment, before Holdfast is installed in it."""
    kind = f"python-{environment.name}"
    with optional(), _entry(kind, made_of.encode()) as entry, _replacing(entry) as new:
        shutil.copytree(environment, new, symlinks=True)
        (new / "origin").write_bytes(bytes(environment.resolve()))


def _build_directory() -> Path:
    return Path(os.environ.get("CARGO_TARGET_DIR") or "target", "debug")


def _crates_key() -> bytes:
    tools = (["rustc", "-vV"], ["cc", "--version"])
    files = map(Path, ("Cargo.lock", "Cargo.toml", ".cargo/config.toml"))
    return b"\0".join([*map(subprocess.check_output, tools), *map(Path.read_bytes, files)])


@contextlib.contextmanager
def _entry(kind: str, key: bytes) -> Iterator[Path]:
    """Locks the entries of a kind, and afterwards removes those that were used least recently."""
    entry = root() / kind / hashlib.sha256(key).hexdigest()[:16]
    entry.parent.mkdir(parents=True, exist_ok=True)
    with (entry.parent / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield entry
        if entry.exists():
            os.utime(entry)
        entries = sorted(entry.parent.glob("[0-9a-f]" * 16 + "*"), key=os.path.getmtime)
        for old in entries[:-ENTRIES_MAX]:
            _remove(old)


@contextlib.contextmanager
def _replacing(directory: Path) -> Iterator[Path]:
    """Gives a path to fill, which replaces the directory only if the block succeeds."""
    new = directory.with_suffix(".new")
    shutil.rmtree(new, ignore_errors=True)
    try:
        yield new
        if directory.exists():
            _remove(directory)
        new.rename(directory)
    finally:
        shutil.rmtree(new, ignore_errors=True)


def _remove(directory: Path) -> None:
    """Renames it first, so that an interruption leaves no partial directory under its name."""
    old = directory.with_name(directory.name + ".old")
    shutil.rmtree(old, ignore_errors=True)
    shutil.rmtree(directory.rename(old))
