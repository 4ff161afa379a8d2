"""An isolated virtual environment to install a wheel into."""

from __future__ import annotations

import pathlib
import subprocess
import sys
import sysconfig

LIBRARIES = sysconfig.get_path("purelib")
"""The tests' own site-packages, which has the wheel's requirements but not the wheel."""


class Environment:
    """An empty virtual environment whose programs see no other Python and no package index.

    Args:
        root: the directory to create it in.
        wheels: the only directory in which ``pip`` looks for packages.
    """

    def __init__(self, root: pathlib.Path, wheels: pathlib.Path) -> None:
        self.root = root
        self.wheels = wheels
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", root], check=True)

    def run(self, program: str, *arguments: str, **variables: str) -> str:
        """Runs a program of this environment and returns its output. Fails if it fails."""
        return self._run([str(self.root / "bin" / program), *arguments], variables)

    def python(self, program: str, **variables: str) -> str:
        """Runs a Python program and returns its output."""
        return self.run("python", "-c", program, **variables)

    def install(self, *options: str, **variables: str) -> None:
        """Installs the wheel."""
        where = ["--no-index", "--find-links", str(self.wheels)]
        self.pip("install", *where, *options, "holdfast-cluster", **variables)

    def pip(self, *arguments: str, **variables: str) -> None:
        """Runs the pip of these tests on this environment."""
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
        self._run([*pip, "--python", str(self.root), *arguments], variables)

    def files(self) -> set[str]:
        """The paths of all files and directories."""
        return {str(path.relative_to(self.root)) for path in self.root.rglob("*")}

    def _run(self, command: list[str], variables: dict[str, str]) -> str:
        done = subprocess.run(
            command,
            env={"PATH": f"{self.root / 'bin'}:/usr/bin:/bin", "HOME": str(self.root), **variables},
            cwd=self.root,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, f"{command}:\n{done.stdout}{done.stderr}"
        return done.stdout
