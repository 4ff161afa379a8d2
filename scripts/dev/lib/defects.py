"""Mutation testing: draws defects by seed, and counts those that the quick Buildbot tests notice.

A defect is a dropped guard, or a dropped operand of "and" or "or". Each is planted alone, in a copy
of the checkout, and tested in a PID namespace.
The exit code is 1 if the tests notice fewer than one in three.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from checks.mutations import Defect, defects_of

PLUGIN = Path("python/holdfast/buildbot")
TESTS = Path("python/tests/quick/buildbot")
WITH_PROCESSES = [TESTS / "test_failover.py", *TESTS.glob("connectors/test_sql*.py")]
"""These start masters or commands, so they are left out."""
SHARE_MIN = 1 / 3
"""Tests that notice half of all defects fall below this by chance in 2% of the draws of 30."""
CONFINED = [
    *("unshare", "--map-current-user", "--pid", "--mount-proc", "--kill-child"),
    *("setsid", "sh", "-c", '"$@"; exit', "sh"),
]
"""A supervisor with a defect may kill any process that it sees. The shell reaps orphans."""


def main() -> int:
    """Runs from the root of the checkout, and returns the exit code."""
    options = _parse()
    defects = [one for file in _files(options.paths, "*.py") for one in defects_of(file)]
    if options.list:
        print(*sorted(defects, key=lambda one: (one.file, one.old.lineno)), sep="\n")
        return 0
    random.Random(options.seed).shuffle(defects)
    wanted = options.only or range(1, options.count + 1)
    if not (drawn := {nth: one for nth, one in enumerate(defects, 1) if nth in wanted}):
        sys.exit(f"defects: nothing was drawn from {len(defects)} possible defects")
    print(f"seed {options.seed}: {len(drawn)} of {len(defects)} possible defects", flush=True)
    tests = [one for one in _files(options.tests, "test_*.py") if one not in WITH_PROCESSES]
    if not tests:
        sys.exit("defects: --tests names no test that runs in one process")
    if subprocess.run([*CONFINED, "true"], check=False).returncode:
        sys.exit("defects: cannot make a PID namespace for the tests; try it as root")
    _prepare()
    with tempfile.TemporaryDirectory() as scratch:
        copy = Path(scratch, "checkout")
        shutil.copytree(".", copy, symlinks=True, ignore=shutil.ignore_patterns("target", ".git"))
        if failure := _first_failure(copy, tests):
            sys.exit(f"defects: {failure} fails without a defect")
        noticed = sum(_is_noticed(nth, one, copy, tests) for nth, one in drawn.items())
    result = f"noticed {noticed} of {len(drawn)}, drawn from {len(defects)} by seed {options.seed}"
    print(result)
    with open(os.environ.get("HOLDFAST_FIGURES") or os.devnull, "a") as figures:
        print(f"random defects\t{result}", file=figures)
    return int(noticed / len(drawn) < SHARE_MIN)


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/dev/defects", description=__doc__)
    add = parser.add_argument
    where = f"folders or files, from the root; default: {PLUGIN}"
    add("paths", nargs="*", type=_inside, default=[PLUGIN], metavar="PATH", help=where)
    add("--seed", type=int, default=random.randrange(10**6), help="default: a new one")
    add("--count", type=int, default=30, help="how many to draw; default: 30")
    add("--only", type=int, nargs="+", metavar="N", help="try only these numbers of the draw")
    add("--tests", type=_inside, nargs="+", default=[TESTS], help=f"default: {TESTS}")
    add("--list", action="store_true", help="print all possible defects, and run nothing")
    return parser.parse_args()


def _inside(text: str) -> Path:
    """A relative path without links, so that it cannot lead out of the copy."""
    path = Path(text).resolve()
    if not path.exists() or not path.is_relative_to(Path.cwd() / "python"):
        raise argparse.ArgumentTypeError(f"{text} is not a file or folder below python/")
    return path.relative_to(Path.cwd())


def _files(paths: list[Path], pattern: str) -> list[Path]:
    return sorted({x for path in paths for x in (path.rglob(pattern) if path.is_dir() else [path])})


def _prepare() -> None:
    """Makes the environment and the server here, or the tests would build them in the copy."""
    subprocess.run(["scripts/dev/python-environment", "buildbot"], check=True)
    if not (binary := os.environ.get("HOLDFAST_BINARY")):
        subprocess.run(
            ["cargo", "build", "-p", "holdfast-cli", "--no-default-features"], check=True
        )
        binary = f"{os.environ.get('CARGO_TARGET_DIR') or 'target'}/debug/holdfast"
    os.environ["HOLDFAST_BINARY"] = os.path.abspath(binary)


def _is_noticed(nth: int, defect: Defect, copy: Path, tests: list[Path]) -> bool:
    file = copy / defect.file
    source = file.read_bytes()
    _write(file, defect.planted_in(source))
    failure = _first_failure(copy, _likely_first(tests, defect.file))
    _write(file, source)
    print(f"{nth:>3} {defect}\n    {f'noticed by {failure}' if failure else 'MISSED'}", flush=True)
    return bool(failure)


def _write(file: Path, source: bytes) -> None:
    """Also removes the bytecode, which Python trusts if the size and the second are the same."""
    file.write_bytes(source)
    for cached in file.parent.glob(f"__pycache__/{file.stem}.*"):
        cached.unlink()


def _likely_first(tests: list[Path], module: Path) -> list[Path]:
    """Starts with the folders and files that are named like the module, or that import it."""
    name, package = (".".join(one.parts[1:]) for one in (module.with_suffix(""), module.parent))

    def kinship(test: Path) -> int:
        text = test.read_text()
        is_imported = f"{name} " in text or f"{package} import {module.stem}" in text
        is_beside = test.parent != TESTS and test.parent.name == module.parent.name
        return 3 * is_beside + 2 * is_imported + (module.stem in test.stem) + (package in text)

    scores = {test: kinship(test) for test in tests}
    # The files of a folder stay together, because they share fixtures.
    best = {test.parent: scores[test] for test in sorted(tests, key=scores.__getitem__)}
    return sorted(tests, key=lambda x: (-best[x.parent], x.parent, -scores[x]))


def _first_failure(copy: Path, tests: list[Path]) -> str | None:
    """The name of the first test that fails. The tests' own limits end a hang."""
    # The expected failures must not count as results of a run that calls this script.
    unwanted = r"HOLDFAST_(?!BINARY$)|PYTHONDONTWRITEBYTECODE"
    command = [os.path.abspath("target/python/buildbot/bin/python"), "-m", "pytest", "-n0"]
    command += ["-qx", "-rfE", "--tb=no", "--color=no", f"--basetemp={copy.with_name('tmp')}"]
    ended = subprocess.run(
        [*CONFINED, *command, *(test.relative_to("python") for test in tests)],
        cwd=copy / "python",
        env={name: value for name, value in os.environ.items() if not re.match(unwanted, name)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        check=False,
    )
    if ended.returncode == 0:
        return None
    named = re.search(r"^(?:FAILED|ERROR) (\S+)", ended.stdout, re.MULTILINE)
    return named[1] if named else f"pytest (exit code {ended.returncode})"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as error:
        sys.exit(f"defects: {error.cmd[0]} failed with exit code {error.returncode}")
    except KeyboardInterrupt:
        sys.exit(130)
