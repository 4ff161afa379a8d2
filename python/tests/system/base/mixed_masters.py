"""Masters in Rust, each flavour of Python, the shell and Node, which log their steps to one file.

Each master is named after its kind, and reaches the nodes through its own proxies.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from holdfast import HoldfastError
from tests.support.checkout import ROOT, binary, library_user
from tests.support.claims import queue_of
from tests.support.cluster import Cluster, wait_until
from tests.support.proxy import Proxies, Proxy
from tests.support.scale import HANG

KINDS = ("blocking", "rust", "twisted", "shell", "asyncio", "http")
SOURCE = "git-main"

# It makes no write, which would hang during an outage until the shell is killed.
_SCRIPT = """
trap 'stopping=yes' TERM
# SIGTERM may also hit date.
note() { until now=$(date +%s.%N); do :; done; echo "$1 shell $HOLDFAST_FENCE $now" >>"$2"; }
while [ -z "${stopping:-}" ]; do
  note begin "$2"
  sleep "$1"
  note end "$2"
done
"""

# This wraps the step of the example in the HTTP guide.
_LOGGED_STEP = """
import { appendFileSync } from "node:fs";

async function loggedStep(fence) {
  const line = (word) => `${word} http ${fence} ${Date.now() / 1000}\\n`;
  const note = (word) => appendFileSync(process.argv[4], line(word));
  note("begin");
  await step(fence);
  note("end");
}
"""


class Line(NamedTuple):
    """The begin or the end of a step."""

    word: str
    name: str
    token: int
    time: float


def http_example() -> str:
    """The master of the HTTP guide."""
    guide = (ROOT / "docs/guides/http.md").read_text()
    (program,) = re.findall(r"as `master.mjs`.*?```js\n(.*?)```", guide, re.DOTALL)
    return str(program)


def command_of(
    kind: str, source: str, name: str, ttl: float, step: float, steps: Path
) -> list[str]:
    """The command line of a master that logs its steps to the file ``steps``."""
    work = [str(step), str(steps)]
    if kind == "shell":
        claim = ["changesource", "claim", source, f"--as={name}", f"--ttl={ttl:g}s"]
        return [binary(), *claim, "--rejoin", "--", "sh", "-c", _SCRIPT, "sh", *work]
    if kind == "http":
        file = steps.with_name(f"{name}.mjs")
        file.write_text(_http_master(ttl, step))
        return ["node", str(file), source, name, str(steps)]
    python = [sys.executable, str(Path(__file__).with_name("stepper.py")), kind]
    program = [library_user(), "master"] if kind == "rust" else python
    return [*program, source, name, str(ttl), *work]


def lines_of(steps: Path) -> list[Line]:
    rows = (line.split() for line in steps.read_text().split("\n")[:-1])
    return [Line(word, name, int(token), float(time)) for word, name, token, time in rows]


def hand_overs(lines: list[Line]) -> Iterator[tuple[Line, float]]:
    """The last line of each turn, with the time until the first line of any later turn."""
    for token in sorted({line.token for line in lines})[:-1]:
        last = [line for line in lines if line.token == token][-1]
        yield last, min(line.time for line in lines if line.token > token) - last.time


def _http_master(ttl: float, step: float) -> str:
    """The master of the HTTP guide, with other times, and logged steps."""
    program = http_example()
    for old, new in {
        'ttl: "10s"': f'ttl: "{ttl:g}s"',
        "sleep(500)": f"sleep({step * 1000})",
        "await step(": "await loggedStep(",
    }.items():
        assert program.count(old) == 1, old
        program = program.replace(old, new)
    return program + _LOGGED_STEP


class MixedMasters(contextlib.ExitStack):
    """The masters of a cluster whose nodes advertise no address that works."""

    def __init__(self, cluster: Cluster, directory: Path, ttl: float, step: float) -> None:
        super().__init__()
        self.cluster, self.ttl, self.step = cluster, ttl, step
        self.client = self.enter_context(cluster.direct_client())
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.proxies = {
            name: Proxies(self.enter_context(Proxy(address)) for address in cluster.direct)
            for name in KINDS
        }
        self._directory = directory
        self._steps = directory / "steps"
        self._steps.touch()
        self._http_environment = self._prepare_http()

    def start(self, name: str) -> None:
        environment = {
            **self.cluster.environment,
            "HOLDFAST_ENDPOINTS": ",".join(proxy.address for proxy in self.proxies[name]),
            "PYTHONPATH": str(ROOT / "python"),
        }
        if self.cluster.credential:
            environment["HOLDFAST_CREDENTIAL"] = str(self.cluster.credential)
        if name == "http":
            environment.update(self._http_environment)
        with open(self._directory / f"{name}.log", "ab") as log:
            command = command_of(name, SOURCE, name, self.ttl, self.step, self._steps)
            process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        self.processes[name] = process
        self.callback(process.wait, HANG)
        self.callback(process.kill)

    def output(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text()

    def lines(self) -> list[Line]:
        return lines_of(self._steps)

    def newest(self) -> Line:
        """The last line of the latest turn."""
        return max(self.lines(), key=lambda line: (line.token, line.time))

    def turn_after(self, token: int) -> Line:
        """Waits for the first line of a later turn."""
        later = self.until(lambda: [one for one in self.lines() if one.token > token], "one works")
        return later[0]

    def wait_until_settled(self) -> None:
        """Waits until one master has just begun a step, and all others stand by."""

        def all_wait() -> bool:
            with contextlib.suppress(HoldfastError):
                source = self.client.changesources.find_id(SOURCE)
                return len(queue_of(self.client, source)) == len(self.processes) - 1
            return False

        self.until(all_wait, "all others stand by")
        seen = len(self.lines())
        self.until(lambda: "begin" in [one.word for one in self.lines()[seen:]], "a step begins")

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        """Waits for a condition, while no master may exit."""

        def check() -> Any:
            for name, process in self.processes.items():
                assert process.poll() is None, f"{name} has exited:\n{self.output(name)}"
            return condition()

        return wait_until(check, lambda: "\n".join([what, *map(self.output, self.processes)]))

    def _prepare_http(self) -> dict[str, str]:
        """Returns the environment of the HTTP master. In a secured cluster, adds its credential."""
        scheme = "https" if self.cluster.credential else "http"
        urls = ",".join(f"{scheme}://{proxy.address}" for proxy in self.proxies["http"])
        if not self.cluster.credential:
            return {"URLS": urls}
        file = self._directory / "http.curl"
        self.cluster.run("clients", "add", "http", "--format=curl", f"--file={file}")
        (token,) = re.findall(r'Bearer (.*)"', file.read_text())
        ca = str(self._directory / "http.ca.pem")
        return {"URLS": urls, "TOKEN": token, "NODE_EXTRA_CA_CERTS": ca}
