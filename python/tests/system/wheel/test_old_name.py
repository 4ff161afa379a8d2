"""Upgrades from 0.1.0, whose distribution was called ``holdfast``, with the same files."""

from __future__ import annotations

import pathlib
import zipfile

from tests.system.wheel.build import LINUX
from tests.system.wheel.environment import LIBRARIES, Environment


def under_its_old_name(wheel: pathlib.Path, directory: pathlib.Path) -> pathlib.Path:
    """The wheel as a distribution called ``holdfast``, with a stand-in for the binary."""
    old_wheel = directory / wheel.name.replace("holdfast_cluster-", "holdfast-")
    with zipfile.ZipFile(wheel) as new, zipfile.ZipFile(old_wheel, "w") as old:
        for entry in new.infolist():
            is_binary = entry.filename.endswith("/scripts/holdfast")
            data = b"#!/bin/sh\n" if is_binary else new.read(entry)
            if ".dist-info/" in entry.filename:
                data = data.replace(b"holdfast_cluster-", b"holdfast-")
                data = data.replace(b"Name: holdfast-cluster", b"Name: holdfast")
            old.writestr(entry.filename.replace("holdfast_cluster-", "holdfast-"), data)
    return old_wheel


def use(environment: Environment) -> str:
    """Uses the package, and returns what it logs."""
    return environment.python(
        "import logging, sys\n"
        "logging.basicConfig(stream=sys.stdout)\n"
        "from holdfast import Client\n"
        "Client()",
        PYTHONPATH=LIBRARIES,
        PYTHONDONTWRITEBYTECODE="1",
    )


def test_upgrade_from_the_old_distribution(tmp_path: pathlib.Path, wheels: pathlib.Path) -> None:
    (wheel,) = wheels.glob(LINUX)
    old_wheel = str(under_its_old_name(wheel, tmp_path))
    install_old = ["install", "--no-index", "--no-deps", "--no-compile", old_wheel]
    environment = Environment(tmp_path / "environment", wheels)
    without = environment.files()
    environment.pip(*install_old)
    environment.pip("uninstall", "--yes", "holdfast")
    environment.install("--no-compile", PYTHONPATH=LIBRARIES)
    assert use(environment) == ""
    assert environment.run("holdfast", "--version").startswith("holdfast ")
    # Having both installed is detected, and the command in the warning removes them.
    environment.pip(*install_old)
    assert "run 'pip uninstall holdfast holdfast-cluster', then install" in use(environment)
    environment.pip("uninstall", "--yes", "holdfast", "holdfast-cluster")
    assert environment.files() == without
