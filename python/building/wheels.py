"""Makes both wheels around a binary that exists already. Nothing is compiled.

usage: python -m building.wheels BINARY DIRECTORY
"""

from __future__ import annotations

import base64
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from building import licences
from holdfast import __version__

_PACKAGE = Path(__file__).parents[1]
_NOTICES = "LICENSE-THIRD-PARTY"


def build(binary: Path, out: Path, *maturin_options: str) -> None:
    """Writes the Linux wheel and the pure wheel to ``out``.

    maturin reads from the binary which glibc it needs, and tags the Linux wheel accordingly.
    """
    found = subprocess.check_output([binary, "--version"], text=True).strip()
    if found != f"holdfast {__version__}":
        raise SystemExit(f"error: {binary} is {found!r}, but this checkout is {__version__}")
    with tempfile.TemporaryDirectory() as scratch:
        environment = {**os.environ, **without_compiler(binary, Path(scratch))}
        environment["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"
        for command in (
            ["maturin", "build", "--quiet", *maturin_options, "--out", scratch],
            ["hatchling", "build", "--target", "wheel", "--directory", str(out)],
        ):
            subprocess.run(command, cwd=_PACKAGE, env=environment, check=True)
        (linux,) = Path(scratch).glob("*.whl")
        _copy_with_notices(linux, out / linux.name)


def without_compiler(binary: Path, directory: Path) -> dict[str, str]:
    """Variables with which a build of the package gets ``cargo.py`` for cargo.

    The build's files go to ``directory``; its file ``arguments`` says what was to be compiled.
    """
    cargo = shutil.which("cargo")
    if cargo is None:
        raise SystemExit("error: maturin needs cargo to read Cargo.toml; install Rust")
    instead = directory / "cargo"
    program = shlex.join([sys.executable, str(Path(__file__).with_name("cargo.py"))])
    instead.write_text(f'#!/bin/sh\nexec {program} "$@"\n')
    instead.chmod(0o755)
    tools = [directory, Path(sys.executable).parent, Path(cargo).parent]
    homes = {name: os.environ[name] for name in ("CARGO_HOME", "RUSTUP_HOME") if name in os.environ}
    return {
        **homes,
        "HOME": str(Path.home()),
        "PATH": os.pathsep.join([*map(str, tools), os.defpath]),
        "CARGO": str(instead),
        "CARGO_TARGET_DIR": str(directory),
        "HOLDFAST_BINARY": str(binary),
        "HOLDFAST_CARGO": cargo,
    }


def _copy_with_notices(wheel: Path, to: Path) -> None:
    """Adds the libraries' licences. ``pyproject.toml`` could name them only for both wheels."""
    with zipfile.ZipFile(wheel) as archive:
        entries = {entry.filename: entry for entry in archive.infolist()}
        files = {name: archive.read(name) for name in entries}
    folder = f"holdfast_cluster-{__version__}.dist-info"
    metadata, record = f"{folder}/METADATA", f"{folder}/RECORD"
    added = f"{folder}/licenses/{_NOTICES}"
    files[added] = licences.notices(licences.linked_crates()).encode()
    entries[added] = zipfile.ZipInfo(added, entries[metadata].date_time)
    entries[added].external_attr = entries[metadata].external_attr
    entries[added].compress_type = entries[metadata].compress_type
    # The first empty line ends the fields.
    files[metadata] = files[metadata].replace(
        b"\n\n", f"\nLicense-File: {_NOTICES}\n\n".encode(), 1
    )
    del files[record]
    rows = ""
    with zipfile.ZipFile(to, "w") as archive:
        for name, content in files.items():
            archive.writestr(entries[name], content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
            rows += f"{name},sha256={digest.decode()},{len(content)}\n"
        archive.writestr(entries[record], f"{rows}{record},,\n")


if __name__ == "__main__":
    build(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
