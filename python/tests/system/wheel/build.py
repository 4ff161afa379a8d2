"""Builds the wheels that the tests install, around the binary under test. Nothing is compiled.

``python -m tests.system.wheel.build ENVIRONMENT…`` also installs the Linux wheel in them.
Both steps are skipped if neither the binary nor the package has changed.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

from building import wheels
from tests.support.checkout import ROOT, binary

WHEELS = ROOT / "target/python/wheels"
LINUX = "*linux*.whl"
PURE = "*-py3-none-any.whl"
_STAMP = "wheel-of"


def build(*environments: Path) -> Path:
    """The directory of up-to-date wheels; the Linux wheel is installed in these environments."""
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
    files = [Path(binary()), ROOT / "Cargo.toml", ROOT / "Cargo.lock", package / "pyproject.toml"]
    files += [*package.glob("LICENSE-*"), *package.glob("data/**/*"), *package.glob("building/*")]
    files += package.glob("holdfast/**/*")
    found = [
        (str(file), file.stat().st_size, file.stat().st_mtime_ns)
        for file in sorted(files)
        if file.is_file() and file.suffix != ".pyc"
    ]
    return hashlib.sha256(repr(found).encode()).hexdigest()


def _build() -> None:
    shutil.rmtree(WHEELS, ignore_errors=True)
    wheels.build(Path(binary()), WHEELS, "--compression-method", "stored")


def _install(environment: Path) -> None:
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    options = ["--no-index", "--no-deps", "--no-compile", "--force-reinstall"]
    (wheel,) = WHEELS.glob(LINUX)
    subprocess.run([*pip, "--python", environment, "install", *options, wheel], check=True)


if __name__ == "__main__":
    build(*map(Path, sys.argv[1:]))
