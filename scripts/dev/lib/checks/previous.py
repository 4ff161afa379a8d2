"""Runs the previous release's guides, examples, transcripts and tests against this checkout.

They run in a copy of the checkout in which the old files replace the new ones. So the old tests
find the old guides and the new clients at their usual paths.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from checks import public, runs, rust, transcripts

FILE = Path(".config/previous-release.toml")
CHANGELOG = Path("CHANGELOG.md")
_OLD_PATHS = {
    "python": ["docs", "examples", "python/examples", "python/tests"],
    "rust": ["README.md", "client/examples", "cluster-tests", "docs", "examples"],
}
_INTERNALS = Path("python/tests/support/internals.py")
"""The old fixtures reach private names through today's version of this file."""
_ALIAS = "import importlib, sys\nsys.modules[__name__] = importlib.import_module({!r})\n"
_TRANSCRIPTS = Path("cluster-tests/tests")
_CARGO_SELECTION = (
    "--package holdfast-client --examples "
    "--package holdfast-cluster-tests --test cluster --features holdfast-cluster-tests/system"
)
_OUTER_RUN = ["HOLDFAST_FIGURES", "HOLDFAST_PLAN", "HOLDFAST_SCALE", "PYTEST_ADDOPTS"]
"""These variables are about this checkout's tests. The old ones run untimed, with small counts."""


def run(kind: str) -> list[str]:
    """Runs the old ``python``, ``rust`` or ``transcripts``. Returns a message for each problem."""
    rules = tomllib.loads(FILE.read_text("utf-8"))
    version, commit = release()
    target = Path(os.environ.get("CARGO_TARGET_DIR") or "target").resolve()
    server = Path(os.environ.get("HOLDFAST_BINARY") or target / "debug/holdfast").resolve()
    if not server.is_file():
        return [f"there is no server at {server}; build it, or set HOLDFAST_BINARY"]
    language = "python" if kind == "python" else "rust"
    copy = target / "previous-release" / language
    _make_copy(copy, commit, _OLD_PATHS[language])
    if kind == "python":
        _keep_private_names(copy, commit)
        # The old tests look here for holdfast-library-user, if it is not beside the server.
        if not (debug := copy / "target/debug").is_symlink():
            debug.symlink_to(target / "debug")
    _set_environment(copy, server)
    changelog, steps = CHANGELOG.read_text("utf-8"), rules.get("steps", {}).get(language, [])
    wanted, commands = rules[kind], dict[str, str]()
    with contextlib.chdir(copy):
        problems = list(_take_steps(steps, changelog))
        if kind == "python":
            wanted, unmatched = select(dict(public.tests(Path())), wanted, rules["left-out"])
            problems += unmatched
            code = subprocess.call(["scripts/dev/test-python", *wanted])
        elif kind == "rust":
            code = _cargo_test(wanted)
        else:
            old = transcripts.read(_TRANSCRIPTS)
            os.environ["UPDATE_GOLDENFILES"] = "1"
            code = _cargo_test(wanted)
            commands.update(transcripts.outcomes(_TRANSCRIPTS, old))
    tests = _outcomes()
    outcomes = tests | commands
    counts = Counter(outcomes.values())
    print(f"{version}, {kind}:", ", ".join(f"{n} {what}" for what, n in counts.items()))
    if code and "failed" not in tests.values():
        problems.append(f"the tests of {version} ended with exit code {code}")
    differences = rules["differences"][kind]
    return [*problems, *judge(wanted, outcomes, differences, changelog)]


def release() -> tuple[str, str]:
    """The version and the commit of the last release that is older than the workspace."""

    def numbers(version: str) -> list[int]:
        return [int(number) for number in version.partition("-")[0].split(".")]

    own = tomllib.loads(Path("Cargo.toml").read_text("utf-8"))["workspace"]["package"]["version"]
    lines = Path(".config/releases.txt").read_text("utf-8").splitlines()
    releases = [line.split() for line in lines if not line.startswith("#")]
    version, commit = [one for one in releases if numbers(one[0]) < numbers(own)][-1]
    return version, commit


def select(
    tests: dict[str, bool], taken: list[str], left_out: dict[str, str]
) -> tuple[list[str], list[str]]:
    """The public tests whose longest matching entry does not leave them out, and any problems."""
    entries = [*taken, *left_out]
    kept = [
        test
        for test in tests
        if max(filter(test.startswith, entries), key=len, default="") not in left_out
    ]
    wanted = [test for test in kept if tests[test]]
    private = [test for test in kept if not tests[test]]
    runs.file_of("private").write_text("".join(f"{test}\n" for test in private), "utf-8")
    print(f"{len(wanted)} test functions run, and {FILE} leaves out {len(tests) - len(kept)}")
    print(f"{len(private)} use a private name: {runs.file_of('private')}", flush=True)
    unused = [one for one in left_out if not any(test.startswith(one) for test in tests)]
    unused += [one for one in taken if not any(test.startswith(one) for test in wanted)]
    return wanted, [f"{FILE}: nothing matches {one!r}" for one in unused]


def judge(
    wanted: list[str], outcomes: dict[str, str], differences: dict[str, str], changelog: str
) -> Iterator[str]:
    """A message for each test that did not run, and each outcome that is not the expected one."""
    for start in wanted:
        if not any(test.startswith(start) for test in outcomes):
            yield f"did not run: {start}"
    for test, outcome in outcomes.items():
        is_listed = test.startswith(tuple(differences))
        if outcome == "skipped" or (outcome == "failed" and not is_listed):
            yield f"{outcome}: {test}"
    for start, reason in differences.items():
        if {outcomes[test] for test in outcomes if test.startswith(start)} != {"failed"}:
            yield f"{FILE}: this difference no longer occurs; remove it: {start}"
        if not reason or reason not in changelog:
            yield f"{FILE}: {CHANGELOG} does not say {reason!r}"


def _take_steps(steps: list[dict[str, str]], changelog: str) -> Iterator[str]:
    """Edits old tests as upgrade steps say. Yields a message for each problem."""
    for step in steps:
        file = Path(step["file"])
        text = file.read_text("utf-8")
        if step["old"] not in text:
            yield f"{FILE}: {file} does not contain {step['old']!r}"
        if not step["step"] or step["step"] not in changelog:
            yield f"{FILE}: {CHANGELOG} does not say {step['step']!r}"
        file.write_text(text.replace(step["old"], step["new"]), "utf-8")


def _cargo_test(names: list[str]) -> int:
    return rust.cargo_test([*_CARGO_SELECTION.split(), "--", *names])


def _make_copy(copy: Path, commit: str, old_paths: list[str]) -> None:
    """Keeps the copy's own ``target``, with the environments and the build of the last run."""
    if subprocess.call(["git", "cat-file", "-e", f"{commit}^{{commit}}"]):
        raise SystemExit(f"the commit {commit} is not in the git history; use a full clone")
    (copy / "target").mkdir(parents=True, exist_ok=True)
    subprocess.check_call(["rm", "-rf", *(x for x in copy.iterdir() if x.name != "target")])
    if not (releases := copy / "target/releases").is_symlink():
        releases.symlink_to(copy.parents[1] / "releases")
    excluded = [f":!{path}" for path in old_paths]
    for name in _git("ls-files", "--cached", "--others", "--exclude-standard", "--", *excluded):
        if os.path.lexists(name):
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(name, copy / name, follow_symlinks=False)
    present = _git("ls-tree", "--name-only", commit, *old_paths)
    archive = subprocess.check_output(["git", "archive", commit, *present])
    # New times, or cargo could mistake one release's tests for the other's.
    subprocess.run(["tar", "-xm", "-C", copy], input=archive, check=True)
    # The old test of the HTTP guide compares this file with the one that the new server serves.
    shutil.copy("docs/openapi.json", copy / "docs/openapi.json")


def _keep_private_names(copy: Path, commit: str) -> None:
    """Lets the old tests import each private module that has moved, and has kept its file name."""
    if _INTERNALS.exists():
        shutil.copy(_INTERNALS, copy / _INTERNALS)
    root = copy / "python"
    listed = _git("ls-tree", "-r", "--name-only", f"{commit}:python", "holdfast")
    old = {Path(name) for name in listed if name.endswith(".py")}
    new = {file.relative_to(root) for file in root.glob("holdfast/**/*.py")}
    for gone in sorted(old - new):
        moved = [one for one in new - old if one.name.lstrip("_") == gone.name.lstrip("_")]
        if len(moved) == 1 and "/_" in str(gone.with_suffix("")) and gone.stem != "__init__":
            module = ".".join(moved[0].with_suffix("").parts)
            print(f"{gone} stands for {module}")
            (root / gone).parent.mkdir(parents=True, exist_ok=True)
            (root / gone).write_text(_ALIAS.format(module), "utf-8")


def _git(command: str, *arguments: str) -> list[str]:
    return subprocess.check_output(["git", command, "-z", *arguments], text=True).split("\0")[:-1]


def _set_environment(copy: Path, server: Path) -> None:
    """Gives the old tests a run of their own, in which a skip is a failure."""
    directory = copy / "run"
    directory.mkdir()
    (directory / "results").touch()
    for name in _OUTER_RUN:
        os.environ.pop(name, None)
    os.environ.update(
        CI="true",
        CARGO_TARGET_DIR=str(copy / "target"),
        HOLDFAST_BINARY=str(server),
        HOLDFAST_RUN=str(directory),
        HOLDFAST_RESULTS=str(directory / "results"),
        HOLDFAST_SKIPS=str(directory / "skips"),
    )


def _outcomes() -> dict[str, str]:
    """The worst outcome of each test. Each release records other stages, so those are ignored."""
    results = [json.loads(line) for line in runs.lines("results")]
    ended = [one for one in results if one["outcome"] in ("failed", "skipped", "passed")]
    ended.sort(key=lambda one: -runs.OUTCOMES.index(one["outcome"]))
    return {one["test"].partition(" ")[2]: one["outcome"] for one in ended}
