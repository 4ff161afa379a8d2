"""Every installed command runs by its name, whatever the package was installed from."""

from __future__ import annotations

import json
import pathlib
import subprocess

import pytest

from building.wheels import without_compiler
from tests.support.checkout import ROOT, binary
from tests.system.wheel.environment import LIBRARIES, Environment

SAID = {
    "holdfast": (0, "holdfast 0."),
    # The package is installed without its dependencies here.
    "holdfast-buildbot": (2, "error[usage]: a package that Holdfast needs is not installed"),
    # It needs GC3Pie, which has its own commands.
    "holdfast-gc3": (2, "error: GC3Pie is not installed"),
}
"""Each command's exit code and output for the argument ``version``, by name."""


def install_from_source(environment: Environment, source: str, directory: pathlib.Path) -> None:
    """Builds and installs the package with pip. ``building/cargo.py`` replaces the compiler."""
    options = ["--no-index", "--no-build-isolation", "--no-deps", "--no-compile"]
    stored = "--config-settings=maturin.build-args=--compression-method stored"
    variables = without_compiler(pathlib.Path(binary()), directory)
    environment.pip("install", *options, stored, source, PYTHONPATH=LIBRARIES, **variables)


def repository(path: pathlib.Path) -> pathlib.Path:
    """Makes a git repository of this source at ``path``.

    An archive has no repository, and pip's partial clone of a shallow one never ends (git 2.47).
    """
    git = ["git", f"--git-dir={path}", f"--work-tree={ROOT}"]
    git += ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for step in (["init", "-q"], ["add", "."], ["commit", "-q", "--no-gpg-sign", "-m", "all"]):
        subprocess.run([*git, *step], cwd=ROOT, check=True)
    return path


def test_pip_builds_an_optimised_server(tmp_path: pathlib.Path) -> None:
    """``pip install ./python`` asks cargo for the packaging profile, not the test profile."""
    environment = Environment(tmp_path / "environment", tmp_path)
    install_from_source(environment, str(ROOT / "python"), tmp_path)
    arguments = json.loads((tmp_path / "arguments").read_text())
    assert arguments[arguments.index("--profile") + 1] == "dist"
    profile = (ROOT / "Cargo.toml").read_text().partition("\n[profile.dist]\n")[2].split("\n[")[0]
    assert 'inherits = "release"' in profile.splitlines()


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_commands_run(source: str, tmp_path: pathlib.Path, request: pytest.FixtureRequest) -> None:
    wheels = request.getfixturevalue("wheels") if source == "wheel" else tmp_path
    environment = Environment(tmp_path / "environment", wheels)
    programs = environment.root / "bin"
    before = set(programs.iterdir())
    if source == "wheel":
        environment.install("--no-deps", "--no-compile")
    else:
        url = f"git+file://{repository(tmp_path / 'repository')}#subdirectory=python"
        install_from_source(environment, url, tmp_path)
    commands = {path.name for path in set(programs.iterdir()) - before}
    assert commands == SAID.keys()
    for command, (status, said) in SAID.items():
        done = subprocess.run(
            ["sh", "-c", f"{command} version"],
            env={"PATH": f"{programs}:/usr/bin:/bin"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
        )
        assert said in done.stdout + done.stderr
        assert done.returncode == status
