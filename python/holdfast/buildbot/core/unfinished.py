"""The condition that finds unfinished requests or buildsets without reading the finished ones.

After ``ANALYZE``, SQLite expects ``complete = 0`` to match half of the rows, or all, and scans the
table. ``likelihood`` corrects the estimate: https://sqlite.org/lang_corefunc.html#likelihood. The
condition is a range, because some releases never use an index with one value for an equality.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.functions import FunctionElement

ON_SQLITE = "likelihood({} < 1, 0.000001)"


def unfinished(table: Any) -> Any:
    """Returns the condition for ``buildrequests`` or ``buildsets``. A query starts from it."""
    return _Unfinished(table.c.complete)


class _Unfinished(FunctionElement):
    inherit_cache = True


def _render(element: _Unfinished, compiler: Any, **options: Any) -> str:
    form = ON_SQLITE if compiler.dialect.name == "sqlite" else "({} = 0)"
    return form.format(compiler.process(element.clauses, **options))


compiles(_Unfinished)(_render)
