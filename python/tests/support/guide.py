"""Runs the fenced blocks of a guide, in order, on a real cluster.

Each block is handled as follows:

| block | |
|---|---|
| `sh` | runs in the guide's directory, and stops at the first command that fails |
| any that begins with a comment that is a file's name, such as `# jobs.py` | is written there |
| `python` | is typed into one interpreter for the whole guide, so that blocks continue each other |
| `text` | is only shown, not run |

A line that ends in `#=> text` gives the expected output. These texts must appear in order as lines
of the block's output, possibly with other lines between them; `…` matches anything.

The page puts the cluster at 127.0.0.1:7480, 7490 and 7500. The test substitutes free ports, and
``holdfast up`` forms the cluster there. The same applies to a secured node at 7580 and 7581, which
the page starts and whose process id is in ``secured.pid``.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.ports import reserved
from tests.support.scale import HANG

PAGE_ENDPOINTS = ("127.0.0.1:7480", "127.0.0.1:7490", "127.0.0.1:7500")
PAGE_SECURED = ("127.0.0.1:7580", "127.0.0.1:7581")
BLOCK_SECONDS = 3 * HANG
"""Only ends a hung block; it is not a measurement. A block may run several programs in turn."""

_FENCE = re.compile(r"^```(\w*)[ ]*$")
_FILE = re.compile(r"^# ([\w-]+\.\w+)$")
_EXPECTED = re.compile(r"#=> ?(.*)$", re.MULTILINE)


@dataclasses.dataclass(frozen=True)
class Block:
    """One fenced block.

    Attributes:
        where: its page and line.
        language: the language of the fence.
        code: the text between the fences.
    """

    where: str
    language: str
    code: str

    @property
    def file(self) -> str | None:
        """The name of the file that the block contains, if any."""
        named = _FILE.match(self.code.split("\n", 1)[0])
        return named[1] if named else None

    def check(self, output: str) -> None:
        """Fails unless the output has the block's expected lines, in order."""
        lines = iter(output.splitlines())
        for expected in _EXPECTED.findall(self.code):
            pattern = ".*".join(re.escape(part) for part in expected.strip().split("…"))
            found = any(re.fullmatch(pattern, line.strip()) for line in lines)
            assert found, f"{self.where}: no line {expected!r} (in this order) in\n{output}"


def blocks(page: Path) -> list[Block]:
    """The fenced blocks of a page; fails on a fence that is left open."""
    found: list[Block] = []
    opened: tuple[int, str] | None = None
    code: list[str] = []
    for number, line in enumerate(page.read_text("utf-8").splitlines(), 1):
        fence = _FENCE.match(line)
        if opened is None and fence:
            opened, code = (number, fence[1]), []
        elif opened is not None and line == "```":
            found.append(Block(f"{page.name}:{opened[0]}", opened[1], "\n".join(code) + "\n"))
            opened = None
        else:
            code.append(line)
    assert opened is None, f"{page.name}:{opened[0]}: a block without an end"
    return found


class Guide:
    """A page that is being run.

    Args:
        directory: an empty directory for its files and programs.
        endpoints: the cluster's endpoints.
        environment: variables for its programs, in addition to ``PATH`` and ``PYTHONPATH``.
        binary: the ``holdfast`` executable.
        python: the reader's interpreter.
        libraries: the interpreter's ``PYTHONPATH``; by default, this checkout's package.
    """

    def __init__(
        self,
        directory: Path,
        endpoints: Sequence[str],
        environment: Mapping[str, str],
        binary: str,
        python: str = sys.executable,
        libraries: str = str(ROOT / "python"),
    ) -> None:
        self.directory = directory
        self._python = python
        self._endpoints = dict(zip(PAGE_ENDPOINTS, endpoints))
        self._ports = contextlib.ExitStack()
        secured = self._ports.enter_context(reserved(range(2)))
        self._endpoints.update(zip(PAGE_SECURED, (f"127.0.0.1:{port}" for port in secured)))
        self._base_port = endpoints[0].rpartition(":")[2]
        tools = directory / ".tools"
        tools.mkdir()
        (tools / "holdfast").symlink_to(binary)
        path = [str(tools), str(Path(python).parent), environment.get("PATH", os.defpath)]
        self.environment = {
            **environment,
            "PATH": os.pathsep.join(path),
            "PYTHONPATH": libraries,
            # The page's pip finds its packages installed, and must not change any other Python.
            "PIP_NO_INDEX": "1",
            "PIP_REQUIRE_VIRTUALENV": "1",
            "HOLDFAST_ENDPOINTS": ",".join(endpoints),
        }
        self._session: _Session | None = None

    def __enter__(self) -> Guide:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.directory / "secured.pid").read_text()), signal.SIGKILL)
        if self._session is not None:
            self._session.close()
        self._ports.close()

    def run(self, block: Block) -> None:
        """Handles a block according to its kind."""
        block = dataclasses.replace(block, code=self._here(block.code))
        if block.file is not None:
            (self.directory / block.file).write_text(block.code, "utf-8")
        elif block.language == "sh":
            block.check(self._shell(block))
        elif block.language == "python":
            if self._session is None:
                self._session = _Session(self._python, self.directory, self.environment)
            block.check(self._session.run(block))
        else:
            assert block.language == "text", f"{block.where}: what is {block.language!r}?"

    def _here(self, code: str) -> str:
        for page, here in self._endpoints.items():
            code = code.replace(page, here)
        first_start = r"(?m)^holdfast up( --data-dir \S+)?$"
        return re.sub(first_start, rf"\g<0> --base-port {self._base_port}", code)

    def _shell(self, block: Block) -> str:
        done = subprocess.run(
            ["sh", "-eu"],
            input=block.code,
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=BLOCK_SECONDS,
        )
        assert done.returncode == 0, f"{block.where}: {done.stdout}{done.stderr}"
        return done.stdout


class _Session:
    """The interpreter of a guide: ``tests/system/guides/session.py`` in a separate process."""

    def __init__(self, python: str, directory: Path, environment: Mapping[str, str]) -> None:
        self._process = subprocess.Popen(
            [python, str(ROOT / "python/tests/system/guides/session.py")],
            cwd=directory,
            env=dict(environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def run(self, block: Block) -> str:
        """Runs a block and returns its output. If it raises, fails with the traceback."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        asked = json.dumps({"where": block.where, "code": block.code})
        timer = threading.Timer(BLOCK_SECONDS, self._process.kill)
        timer.start()
        try:
            self._process.stdin.write(asked.encode() + b"\n")
            self._process.stdin.flush()
            answer = self._process.stdout.readline()
        finally:
            timer.cancel()
        assert answer, f"{block.where}: its interpreter ended, or did nothing for {BLOCK_SECONDS} s"
        done = json.loads(answer)
        assert done["error"] is None, f"{block.where}:\n{done['output']}{done['error']}"
        return str(done["output"])

    def close(self) -> None:
        """Ends the interpreter with a normal exit, so that clients close cleanly."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(BLOCK_SECONDS)
        finally:
            self._process.kill()
