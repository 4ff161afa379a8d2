"""The interpreter that runs the Python blocks of a guide, in order.

Each line of standard input is a block, as JSON: ``{"where": …, "code": …}``. The response is
``{"output": …, "error": …}``: the block's output, and the traceback of its exception or null. A
block runs as if a reader typed it at Python's prompt, so an empty line ends a function.
"""

from __future__ import annotations

import codeop
import contextlib
import io
import json
import linecache
import os
import sys
import traceback
import types
from collections.abc import Iterator


def statements(where: str, code: str) -> Iterator[types.CodeType]:
    """The statements of a block, each compiled when its last line has been typed."""
    compiler = codeop.CommandCompiler()
    lines = [*code.splitlines(), ""]
    begin = 0
    for end in range(1, len(lines) + 1):
        # Pad with empty lines, so that tracebacks show the block's line numbers.
        typed = "\n" * begin + "\n".join(lines[begin:end])
        statement = compiler(typed, where, "single")
        if statement is not None:
            begin = end
            yield statement
    if begin < len(lines):
        raise SyntaxError(f"{where}: the last statement is incomplete")


def main() -> None:
    # Programs that a block starts may print, so responses use a private descriptor.
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    # As at the prompt, files of the working directory can be imported.
    sys.path[0] = ""
    # Use a module, so that instances of the guide's classes can be pickled and loaded.
    guide = types.ModuleType("__main__")
    sys.modules["__main__"] = guide
    for line in sys.stdin:
        block = json.loads(line)
        printed = io.StringIO()
        error = None
        # So that a traceback shows the lines of the guide.
        lines = block["code"].splitlines(keepends=True)
        linecache.cache[block["where"]] = (len(block["code"]), None, lines, block["where"])
        try:
            with contextlib.redirect_stdout(printed):
                for statement in statements(block["where"], block["code"]):
                    exec(statement, guide.__dict__)
        except BaseException:  # SystemExit gets a response too
            error = traceback.format_exc()
        answers.write(json.dumps({"output": printed.getvalue(), "error": error}) + "\n")
        answers.flush()


if __name__ == "__main__":
    main()
