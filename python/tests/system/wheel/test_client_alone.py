"""The client alone installs without Rust, and needs nothing that only Linux has."""

# guarantee: one-package

from __future__ import annotations

import importlib.metadata
import pathlib
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

import holdfast
from building import backend
from tests.support.checkout import ROOT
from tests.support.cluster import Cluster
from tests.system.wheel.build import LINUX, PURE
from tests.system.wheel.environment import LIBRARIES, Environment

MAIN_JOB = pathlib.Path(__file__).with_name("main_job.py")
NO_FILES = "a store in files needs flock, which Windows does not have; use a holdfast:// store"


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory, wheels: pathlib.Path) -> Environment:
    """An environment with the wheel that pip chooses for Windows."""
    chosen = tmp_path_factory.mktemp("chosen")
    environment = Environment(tmp_path_factory.mktemp("alone") / "environment", chosen)
    where = ["--no-index", "--find-links", str(wheels), "--dest", str(chosen)]
    environment.pip("download", *where, "--no-deps", "--platform=win_amd64", "holdfast-cluster")
    environment.install("--no-deps", "--no-compile")
    assert not (environment.root / "bin/holdfast").exists()
    return environment


@pytest.mark.parametrize("platform", ["linux", "darwin", "win32"])
def test_main_job(alone: Environment, platform: str, cluster: Cluster, namespace: str) -> None:
    arguments = [str(MAIN_JOB), cluster.text, namespace, platform]
    assert alone.run("python", *arguments, PYTHONPATH=LIBRARIES).splitlines() == [
        "create True b'1'",
        "create False b'1'",
        "instance unlocked" if platform == "win32" else "instance created",
        "live after a suspend False",
        "owner master-b",
        "stale write refused",
        "locked True",
        "variable 7",
        "cluster b'make'",
        f"files {NO_FILES}" if platform == "win32" else "files b'make'",
    ]


def test_wheels_differ_only_in_the_command(wheels: pathlib.Path) -> None:
    def content(pattern: str) -> set[object]:
        (wheel,) = wheels.glob(pattern)
        (found,) = importlib.metadata.distributions(path=[str(wheel)])
        assert found.metadata["Description-Content-Type"].startswith("text/markdown")
        return {
            # maturin also lists the crates of the command.
            *(str(file) for file in found.files if "sboms" not in file.parts),
            *map(Requirement, found.requires),
            *((point.group, point.name, point.value) for point in found.entry_points),
            found.metadata["Requires-Python"],
        }

    assert content(LINUX) ^ content(PURE) == {
        f"holdfast_cluster-{holdfast.__version__}.data/scripts/holdfast",
        f"holdfast_cluster-{holdfast.__version__}.dist-info/licenses/LICENSE-THIRD-PARTY",
    }


def test_source_installs_without_rust(tmp_path: pathlib.Path) -> None:
    environment = Environment(tmp_path / "environment", tmp_path)
    options = ["--no-index", "--no-build-isolation", "--no-deps", "--no-compile"]
    variables = {"PYTHONPATH": LIBRARIES, "PATH": str(tmp_path), "HOLDFAST_CLIENT_ONLY": "1"}
    environment.pip("install", *options, str(ROOT / "python"), **variables)
    assert not (environment.root / "bin/holdfast").exists()
    assert (environment.root / "bin/holdfast-gc3").read_text().startswith(f"#!{environment.root}/")
    assert list(environment.root.glob("lib/*/site-packages/holdfast/client.py"))


@pytest.mark.parametrize(
    ("platform", "switch", "module"),
    [
        ("linux", "", "maturin"),
        ("linux", "0", "maturin"),
        ("linux", "1", "hatchling.build"),
        ("darwin", "", "hatchling.build"),
        ("win32", "0", "hatchling.build"),
    ],
)
def test_backend_follows_platform_and_switch(
    platform: str, switch: str, module: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_CLIENT_ONLY", switch)
    monkeypatch.setattr(backend, "sys", SimpleNamespace(platform=platform))
    assert backend.build_wheel.__module__ == module


def test_unknown_switch_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOLDFAST_CLIENT_ONLY", "yes")
    with pytest.raises(SystemExit, match="HOLDFAST_CLIENT_ONLY is 'yes'; use 1"):
        backend.build_wheel("unused")
