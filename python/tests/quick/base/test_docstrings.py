"""Docstrings make sense to a user who has only the installed package."""

from __future__ import annotations

import ast
import re
import sys
import textwrap
import types
from pathlib import Path

import pytest

import holdfast
import holdfast.persistence
import holdfast.stm

PACKAGE = Path(holdfast.__file__).parent
ELSEWHERE = re.compile(r"\bdocs/")
"""Matches pages of the manual, which an installed package lacks."""


def docstrings(path: Path) -> list[str]:
    """Returns all docstrings, including those of attributes."""
    return [
        node.value.value
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Expr)
        and isinstance(node.value, ast.Constant)
        and isinstance(node.value.value, str)
    ]


@pytest.mark.parametrize("module", [holdfast.persistence, holdfast.stm], ids=lambda m: m.__name__)
def test_examples_run(module, cluster, namespace, monkeypatch) -> None:
    """Runs the indented blocks after ``::`` as one program."""
    blocks = re.findall(r"::\n\n((?:    .*\n|\n)+)", module.__doc__)
    assert blocks
    program = textwrap.dedent("".join(blocks))
    program = program.replace("127.0.0.1:7480,127.0.0.1:7490", cluster.text)
    assert "127.0.0.1:7480" not in program
    monkeypatch.setenv("HOLDFAST_NAMESPACE", namespace)
    # Use a module, so that instances of the example's classes can be pickled.
    example = types.ModuleType("example")
    monkeypatch.setitem(sys.modules, "example", example)
    exec(program.replace("/jobs", f"/{namespace}"), vars(example))


def test_docstrings_cite_only_what_is_installed() -> None:
    modules = [path for path in PACKAGE.rglob("*.py") if "_wire" not in path.parts]
    assert modules
    cited = [
        f"{path.relative_to(PACKAGE)}: …{text[found.start() - 40 : found.end()]}"
        for path in modules
        for text in docstrings(path)
        for found in ELSEWHERE.finditer(text)
    ]
    assert not cited, "\n".join(cited)
