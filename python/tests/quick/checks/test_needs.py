"""The scripts refuse a machine on which they would fail, before they compile anything."""

from __future__ import annotations

import shutil

import pytest

from tests.quick.checks.conftest import Checkout
from tests.support.checkout import ROOT

STAND_INS = {
    "bin/uname": 'if [ "$1" = -s ]; then echo "${SYSTEM:-Linux}"; else echo "${CPU:-aarch64}"; fi',
    "bin/getconf": 'echo "${BITS:-64}"',
    "bin/python3": "echo Python 3.10.12",
    "bin/python3.11": "echo Python 3.11.0",
    "bin/cargo": "echo compiling && exit 42",
}


@pytest.fixture
def host(checkout: Checkout) -> Checkout:
    shutil.copytree(ROOT / "scripts", checkout.root / "scripts")
    for name, text in STAND_INS.items():
        checkout.write({name: f"#!/bin/sh\n{text}\n"})
        (checkout.root / name).chmod(0o755)
    checkout.environment["PATH"] = f"{checkout.root}/bin:{checkout.environment['PATH']}"
    checkout.environment.pop("PYTHON", None)
    return checkout


@pytest.mark.parametrize("line", ["demo", "demo-buildbot", "test", "check", "cluster up"])
def test_other_platform_is_refused(host: Checkout, line: str) -> None:
    for variables, reason in [
        ({"SYSTEM": "Darwin"}, "Linux, and this is Darwin;"),
        ({"CPU": "armv7l"}, "an x86-64, aarch64 or riscv64 processor, and this is armv7l"),
        ({"CPU": "s390x"}, "an x86-64, aarch64 or riscv64 processor, and this is s390x"),
        ({"BITS": "32"}, "a 64-bit system"),
    ]:
        said = host.run(*f"scripts/{line}".split(), code=1, **variables)
        assert said.startswith(f"{line.split()[0]}: the server needs {reason}")


@pytest.mark.parametrize("script", ["demo-buildbot", "demo-site", "test", "check"])
def test_old_or_missing_python_is_refused(host: Checkout, script: str) -> None:
    assert host.run(f"scripts/{script}", code=1) == (
        f"{script}: it needs Python 3.11 or later, and python3 is Python 3.10.12; "
        f"name another, as in PYTHON=python3.11 scripts/{script}\n"
    )
    assert "and python0 is missing" in host.run(f"scripts/{script}", code=1, PYTHON="python0")


def test_suitable_machine_gets_to_compile(host: Checkout) -> None:
    assert "compiling" in host.run("scripts/demo", code=42)
    assert "compiling" in host.run("scripts/demo-buildbot", code=42, PYTHON="python3.11")
