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
    "bin/python3.11": 'if [ $1 = -V ]; then echo Python 3.11.0; else [ "$LACKS" != venv ]; fi',
    "bin/cc": '[ "$LACKS" != headers ]',
    "bin/cargo": "echo compiling && exit 42",
}


@pytest.fixture
def host(checkout: Checkout) -> Checkout:
    shutil.copytree(ROOT / "scripts", checkout.root / "scripts")
    for name, text in STAND_INS.items():
        checkout.write({name: f"#!/bin/sh\n{text}\n"})
        (checkout.root / name).chmod(0o755)
    checkout.environment["PATH"] = f"{checkout.root}/bin:{checkout.environment['PATH']}"
    for name in ("PYTHON", "CC"):
        checkout.environment.pop(name, None)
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


@pytest.mark.parametrize(
    ("lacks", "remedy", "lines"),
    [
        ("cargo", "https://rustup.rs", ["demo", "cluster up", "test", "check"]),
        ("headers", "apt install gcc libc6-dev", ["demo", "cluster up", "test", "check"]),
        ("venv", "apt install python3-venv", ["demo-buildbot", "test", "test --quick", "check"]),
        ("git", "apt install git", ["test", "test --quick", "check"]),
    ],
)
def test_missing_prerequisite_is_named(host, lacks, remedy, lines):
    programs = host.root / "bin"
    for name in ("bash", "date", "dirname", "git", "mkdir", "mktemp", "realpath", "touch"):
        (programs / name).symlink_to(shutil.which(name))
    (programs / lacks).unlink(missing_ok=True)
    host.write({"scripts/dev/lib/parallel-tests": "#!/bin/sh\necho 1\n"})
    for line in lines:
        variables = {"PATH": str(programs), "PYTHON": "python3.11", "LACKS": lacks}
        said = host.run(*f"scripts/{line}".split(), code=1, **variables)
        assert said.startswith(f"{line.split()[0]}: it needs ")
        assert said.endswith(f" {remedy}\n")


def test_llvm_profdata_of_the_toolchain_is_preferred_to_a_download(host):
    own, fetched = "rust/lib/../bin/llvm-profdata", "target/llvm-23/bin/llvm-profdata"
    programs = {
        "bin/rustc": 'if [ "$1" = -vV ]; then echo LLVM version: 23.1.0; else echo rust/lib; fi',
        **dict.fromkeys([own, fetched, "./named"], "echo LLVM version 23.1.0"),
    }
    host.write({"rust/lib/std": "", "target/llvm-23/complete": ""})
    for name, text in programs.items():
        host.write({name: f"#!/bin/sh\n{text}\n"})
        (host.root / name).chmod(0o755)
    script = '. scripts/dev/lib/conda.sh && need_profdata target && printf %s "$profdata"'

    def chosen(named=""):
        return host.run("sh", "-c", script, RUSTC="rustc", LLVM_PROFDATA=named)

    assert (chosen(), chosen("./named")) == (own, "./named")
    (host.root / own).unlink()
    assert chosen() == fetched


def test_suitable_machine_gets_to_compile(host: Checkout) -> None:
    assert "compiling" in host.run("scripts/demo", code=42)
    assert "compiling" in host.run("scripts/demo-buildbot", code=42, PYTHON="python3.11")
