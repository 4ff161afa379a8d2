"""The wheel installs into an empty environment, works, and uninstalls cleanly."""

from __future__ import annotations

import json
import pathlib
import time
import zipfile

import pytest

import holdfast
from tests.support.checkout import ROOT
from tests.support.cluster import NO_ELECTIONS
from tests.support.scale import HANG, bound, report
from tests.system.wheel.build import LINUX
from tests.system.wheel.environment import LIBRARIES, Environment

# Not Axon: if it is installed, holdfast.stm uses its exceptions.
UPSTREAM = ["buildbot", "gc3libs", "grpc", "sqlalchemy", "twisted"]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory, wheels: pathlib.Path) -> Installed:
    return Installed(tmp_path_factory.mktemp("wheel") / "environment", wheels)


class Installed(Environment):
    """An environment that the wheel was installed into."""

    def __init__(self, root: pathlib.Path, wheels: pathlib.Path) -> None:
        super().__init__(root, wheels)
        self.before = self.files()
        """The files that existed before the installation."""
        began = time.monotonic()
        # There is no index, so pip fails unless this environment already meets the wheel's
        # requirements.
        self.install(PYTHONPATH=LIBRARIES)
        self.took = time.monotonic() - began
        """How long the installation took, in seconds."""


def test_one_wheel_has_the_server_the_package_and_both_licences(wheels: pathlib.Path) -> None:
    # guarantee: one-package
    (wheel,) = wheels.glob(LINUX)
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    assert [name for name in names if name.endswith(".data/scripts/holdfast")]
    for licence in ("LICENSE-MIT", "LICENSE-APACHE"):
        assert [name for name in names if name.endswith(f".dist-info/licenses/{licence}")]
    strangers = [name for name in names if not name.startswith(("holdfast/", "holdfast_cluster-"))]
    assert strangers == []
    assert [name for name in names if name.endswith(".pyc")] == []
    assert [name for name in names if name.startswith("holdfast/") and "test" in name] == []
    report("size of the wheel", f"{wheel.stat().st_size / 2**20:.0f} MiB")


def test_package_wheel_and_workspace_have_one_version(wheels: pathlib.Path) -> None:
    workspace = (ROOT / "Cargo.toml").read_text().partition("[workspace.package]\n")[2]
    assert f'version = "{holdfast.__version__}"' in workspace.split("\n[")[0].splitlines()
    (wheel,) = wheels.glob(LINUX)
    assert wheel.name.split("-")[1] == holdfast.__version__


def test_a_cluster_runs_from_the_wheel(installed: Installed, tmp_path: pathlib.Path) -> None:
    """The installed command is all that a cluster needs."""
    # guarantee: one-package
    began = time.monotonic()
    variables = {"XDG_STATE_HOME": str(tmp_path / "state"), "HOLDFAST_NAME": "wheel"}
    variables.update(NO_ELECTIONS, HOLDFAST_TIMEOUT=f"{HANG:.0f}s")
    data = str(tmp_path / "data")
    installed.run("holdfast", "up", "--base-port", "0", "--data-dir", data, **variables)
    try:
        ready = installed.took + time.monotonic() - began
        installed.run("holdfast", "state", "set", "demo/one", "greeting", '"hello"', **variables)
        nodes = json.loads(installed.run("holdfast", "ps", "-o", "json", **variables))["nodes"]
        answer = installed.python(
            "from holdfast import Client\n"
            f"state = Client({nodes[0]['endpoint']!r}, deadline={HANG}).state\n"
            "print(state.get(state.get_object_id('one', 'demo'), 'greeting').value)",
            PYTHONPATH=LIBRARIES,
        )
        assert answer.strip() == "b'\"hello\"'"
    finally:
        installed.run("holdfast", "down", "--purge", **variables)
    assert ready < bound(20)
    report("from an empty environment to a cluster", f"{ready:.1f} s")


def test_python_finds_the_package_and_its_requirements(installed: Installed) -> None:
    """The wheel's requirements suffice to import it, and no upstream is imported."""
    # guarantee: one-package, fork-and-signal-safety
    found = installed.python(
        "import sys, holdfast, holdfast.stm, holdfast.persistence\n"
        f"print(holdfast.__file__, [name for name in {UPSTREAM} if name in sys.modules])",
        PYTHONPATH=LIBRARIES,
    )
    file, imported = found.split(maxsplit=1)
    assert pathlib.Path(file).is_relative_to(installed.root)
    assert imported.strip() == "[]"


def test_buildbot_finds_the_plugin_and_shells_the_launcher(installed: Installed) -> None:
    # guarantee: one-poller-per-source
    found = installed.python(
        "from importlib.metadata import distribution\n"
        "for point in distribution('holdfast-cluster').entry_points:\n"
        "    print(point.group, point.name, point.value)"
    )
    assert found.splitlines() == [
        f"buildbot.util {name} holdfast.buildbot:{name}"
        for name in ("Holdfast", "HoldfastLock", "HoldfastOne")
    ]
    launcher = (installed.root / "bin" / "holdfast-gc3").read_text("utf-8")
    assert launcher.startswith(f"#!{installed.root}/bin/python")


# Runs last, because it uninstalls the package.
def test_uninstalling_leaves_nothing_behind(installed: Installed) -> None:
    installed.run("python", "-m", "compileall", "-q", str(installed.root / "lib"))
    assert installed.files() > installed.before
    installed.pip("uninstall", "--yes", "holdfast-cluster")
    assert installed.files() == installed.before
