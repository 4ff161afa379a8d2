"""Finds the guards and operands that can be dropped from a Python file."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_EXITS = (ast.Return, ast.Raise, ast.Continue, ast.Break)
_NO_DECISIONS = ("TYPE_CHECKING", "__name__ == '__main__'")


@dataclass(frozen=True)
class Defect:
    """The replacement of one expression."""

    file: Path
    old: ast.expr
    new: str
    what: str

    def __str__(self) -> str:
        """The place and the change, on one line."""
        return f"{self.file}:{self.old.lineno}: {self.what}"

    def planted_in(self, source: bytes) -> bytes:
        """The file's source with the defect. The parser counts columns in bytes."""
        lines, old = source.splitlines(keepends=True), self.old
        before = [*lines[: old.lineno - 1], lines[old.lineno - 1][: old.col_offset]]
        last, *after = lines[(old.end_lineno or old.lineno) - 1 :]
        return b"".join([*before, f"({self.new})".encode(), last[old.end_col_offset :], *after])


def defects_of(file: Path) -> Iterator[Defect]:
    """A guard is an ``if`` without ``else``. Dropped, it never exits early, or always acts."""
    for node in ast.walk(ast.parse(file.read_bytes(), file)):
        if isinstance(node, ast.If) and not node.orelse:
            condition, acts = ast.unparse(node.test), not isinstance(node.body[-1], _EXITS)
            # The condition still runs, because it may do work or bind a name.
            new = f"({condition}) {'or True' if acts else 'and False'}"
            if condition not in _NO_DECISIONS:
                yield Defect(file, node.test, new, f"{'always' if acts else 'never'} `{condition}`")
        elif isinstance(node, ast.BoolOp):
            for operand in node.values:
                rest = ast.BoolOp(node.op, [one for one in node.values if one is not operand])
                yield Defect(file, node, ast.unparse(rest), f"without `{ast.unparse(operand)}`")
