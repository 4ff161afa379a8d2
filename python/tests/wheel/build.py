"""Builds the wheel that the tests install, around the binary under test. Nothing is compiled.

``python -m tests.wheel.build ENVIRONMENT…`` also installs it there. Both steps are left out while
neither the binary nor the package has changed.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.checkout import ROOT, binary

WHEELS = ROOT / "target/python/wheels"
_STAMP = "wheel-of"


def without_compiler(directory: Path) -> dict[str, str]:
    """Variables with which a build of the package gets ``cargo.py`` for cargo.

    The build's files go to ``directory``; its file ``arguments`` says what was to be compiled.
    """
    cargo = shutil.which("cargo")
    assert cargo is not None, "maturin needs cargo to read Cargo.toml; install Rust"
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
        "HOLDFAST_BINARY": binary(),
        "HOLDFAST_CARGO": cargo,
    }


def build(*environments: Path) -> Path:
    """The directory of an up-to-date wheel, which is then installed in these environments."""
    WHEELS.parent.mkdir(parents=True, exist_ok=True)
    with WHEELS.with_suffix(".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        sources = _fingerprint()
        for directory in (WHEELS, *environments):
            stamp = directory / _STAMP
            if stamp.exists() and stamp.read_text() == sources:
                continue
            if directory == WHEELS:
                _build()
            else:
                _install(directory)
            stamp.write_text(sources)
    return WHEELS


def _fingerprint() -> str:
    package = ROOT / "python"
    files = [Path(binary()), ROOT / "Cargo.toml", package / "pyproject.toml"]
    files += [*package.glob("LICENSE-*"), *package.glob("data/**/*")]
    files += package.glob("holdfast/**/*")
    found = [
        (str(file), file.stat().st_size, file.stat().st_mtime_ns)
        for file in sorted(files)
        if file.is_file() and file.suffix != ".pyc"
    ]
    return hashlib.sha256(repr(found).encode()).hexdigest()


def _build() -> None:
    shutil.rmtree(WHEELS, ignore_errors=True)
    with tempfile.TemporaryDirectory(dir=WHEELS.parent) as directory:
        subprocess.run(
            ["maturin", "build", "--quiet", "--compression-method", "stored", "--out", WHEELS],
            cwd=ROOT / "python",
            env={**os.environ, **without_compiler(Path(directory))},
            check=True,
        )


def _install(environment: Path) -> None:
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    options = ["--no-index", "--no-deps", "--no-compile", "--force-reinstall"]
    (wheel,) = WHEELS.glob("*.whl")
    subprocess.run([*pip, "--python", environment, "install", *options, wheel], check=True)


if __name__ == "__main__":
    build(*map(Path, sys.argv[1:]))
