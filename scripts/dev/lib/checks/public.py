"""Tells the Python tests that use only public names from those that use private ones.

A name is private if it begins with an underscore, or is imported from a module of Holdfast that
the Python reference lacks. So is a client's ``engine``. A test uses the names in its own text, and
those of each helper, fixture and constant of its file that it names. Other files are not read.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

_PRIVATE = re.compile(r"_(?!_)\w+|engine")
_FULL_SIZE = re.compile(r"^(?:@|pytestmark = .*)pytest\.mark\.(?:timed|full)\b", re.MULTILINE)
_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


def tests(root: Path) -> Iterator[tuple[str, bool]]:
    """The id of each test function or class that CI runs, and whether it is public."""
    reference = (root / "docs/reference/python.md").read_text("utf-8")
    modules = {"holdfast", *re.findall(r"^## (holdfast\S+)$", reference, re.MULTILINE)}
    for file in sorted(root.glob("python/tests/**/test_*.py")):
        statements = ast.parse(file.read_text("utf-8")).body
        if any(_is_full_size(one) for one in statements if isinstance(one, ast.Assign)):
            continue
        private = _private_globals(statements, modules)
        for one in (one for one in statements if isinstance(one, _Definition)):
            if one.name.startswith(("test", "Test")) and not _is_full_size(one):
                yield f"{file.relative_to(root / 'python')}::{one.name}", one.name not in private


def _is_full_size(statement: ast.stmt) -> bool:
    return _FULL_SIZE.search(ast.unparse(statement)) is not None


def _private_globals(statements: list[ast.stmt], modules: set[str]) -> set[str]:
    """The names in a file that stand for something private, directly or through each other."""
    private = {name for one in statements for name in _private_imports(one, modules)}
    uses: dict[str, set[str]] = {}
    for statement in statements:
        nodes = list(ast.walk(statement))
        for name in _defined(statement):
            uses[name] = {node.id for node in nodes if isinstance(node, ast.Name)}
            # A parameter may name a fixture.
            uses[name] |= {node.arg for node in nodes if isinstance(node, ast.arg)}
            if any(_is_private_attribute(x) or any(_private_imports(x, modules)) for x in nodes):
                private.add(name)
    while more := {name for name, used in uses.items() if used & private} - private:
        private |= more
    return private


def _defined(statement: ast.stmt) -> list[str]:
    if isinstance(statement, _Definition):
        return [statement.name]
    names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
    return [name.id for name in names if isinstance(name.ctx, ast.Store)]


def _private_imports(node: ast.AST, modules: set[str]) -> Iterator[str]:
    """The names that an import binds to something private."""
    if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("holdfast"):
        for one in node.names:
            if node.module not in modules or _PRIVATE.fullmatch(one.name):
                yield one.asname or one.name


def _is_private_attribute(node: ast.AST) -> bool:
    """Whether it is a private attribute of anything but the test's own ``self``."""
    return (
        isinstance(node, ast.Attribute)
        and _PRIVATE.fullmatch(node.attr) is not None
        and ast.unparse(node.value) != "self"
    )
