"""Finds tests in the source text, so that no flag, feature or ``mod`` line can hide one."""

from __future__ import annotations

import ast
import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

_KINDS = {"holdfast-cluster-tests": "cluster", "holdfast-sim": "sim"}
_ROOTS = ("mod", "main", "lib", "sim")
_ATTRIBUTE = r"^ *#\[(\w+::)*test\b"
# These rely on rustfmt: an item starts a line, and a module ends at its own indentation.
_FUNCTION = re.compile(r"((?:^ *(?:#\[[^\]]*\]|//).*\n)+) *(?:pub\S* )?(?:async )?fn (\w+)", re.M)
_MODULE = re.compile(r"^(?=( *)(?:pub\S* )?mod (\w+) \{(\n.*?)^\1\})", re.M | re.S)


def rust_tests() -> Iterator[tuple[str, bool]]:
    """The id of each function with a test attribute, and whether it has ``#[ignore]``."""
    for file, text in _files("*.rs", _ATTRIBUTE):
        (kind, _, outer), modules = _place(file), list(_MODULE.finditer(text))
        for function in _FUNCTION.finditer(text):
            if re.search(_ATTRIBUTE, function[1], re.M):
                inner = [one[2] for one in modules if function.end() in range(*one.span(3))]
                is_ignored = bool(re.search(r"^ *#\[ignore\b", function[1], re.M))
                yield f"{kind} {'::'.join([*outer, *inner, function[2]])}", is_ignored


def python_tests() -> Iterator[str]:
    """The id of each test function, without its parameters, and of each test class."""
    for file, text in _files("python/tests/*test_*.py", ""):
        for name in (getattr(item, "name", "") for item in ast.parse(text, file).body):
            if name.startswith(("test", "Test")):
                yield f"python {file.relative_to('python')}::{name}"


def doctests() -> Iterator[str]:
    """The start of each doctest's id, which is its file."""
    for file, text in _files("*.rs", ""):
        for language in re.findall(r"^ *//[/!] *```(.*)", text, re.M)[::2]:
            if re.match(r"$|rust|no_run|should_panic|compile_fail", language):
                yield f"doc {file}"


def undeclared_modules() -> Iterator[str]:
    """A message for each ``mod`` line that is missing on the way to a file of tests."""
    for file, _ in _files("*.rs", _ATTRIBUTE):
        _, folder, modules = _place(file)
        for name in modules:
            parents = [folder.with_suffix(".rs"), *(folder / f"{root}.rs" for root in _ROOTS)]
            text = "".join(one.read_text("utf-8") for one in parents if one.exists())
            if not re.search(rf"^(pub\S* )?mod {name};", text, re.M):
                yield f"{file}: its tests never run, because {folder} lacks 'mod {name};'"
            folder /= name


def kind_of(file: Path) -> str:
    """The start of the ids of the tests in a Rust file."""
    return _place(file)[0]


def _files(pattern: str, having: str) -> Iterator[tuple[Path, str]]:
    grep = ["git", "grep", "--no-index", "--exclude-standard", "-lE", having, "--", pattern]
    for file in map(Path, subprocess.check_output(grep, text=True).splitlines()):
        yield file, file.read_text("utf-8")


def _place(file: Path) -> tuple[str, Path, tuple[str, ...]]:
    """The start of the ids in a Rust file, the folder of its root module, and its module's path."""
    crate = next(folder for folder in file.parents if (folder / "Cargo.toml").exists())
    package = tomllib.loads((crate / "Cargo.toml").read_text("utf-8"))["package"]["name"]
    root = next(x for x in file.parents if x == crate / "tests/it" or x.parent == crate)
    kind = f"unit {package}" if root.name == "src" else _KINDS.get(package, f"unit {package}::it")
    module = file.parent if file.stem in _ROOTS else file.with_suffix("")
    return kind, root, module.relative_to(root).parts
