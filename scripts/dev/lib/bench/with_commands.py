"""Each kind of work with a new process: ``holdfast``, ``etcdctl``, or a short Python program."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from functools import partial

from bench.job import ITEM, MASTER, Job, Values, count_in, expect, key

ENDLESS = {"watch", "follow", "follow-start"}
"""The kinds of work whose command may go on after its last item."""
HOLDFAST = {
    "set": "state set bench {own} -",
    "get": "state get bench {key}",
    "lock": "lock bench -- true",
    "list": "state list bench",
    "delete-prefix": "state del bench --prefix item-",
    "watch": "state watch bench --from-revision {job.revision}",
    "follow": "state follow bench --after {job.cursor}",
    "follow-start": "state follow bench",
    "commit": "stm txn",
    "variables": "stm dump",
    "save": "object replace {job.stored} -",
    "load": "object load {job.stored}",
    "objects": "object list",
    "sources": "changesource list",
    "masters": "master list",
    "locks": "lock list",
}
ETCDCTL = {
    "set": "put {own}",
    "get": "get {key} --print-value-only",
    "lock": "lock bench -- true",
    "list": "get --prefix item-",
    "delete-prefix": "del --prefix item-",
    "watch": "watch --prefix item- --rev {job.revision}",
    "follow": "watch --prefix item- --rev {job.revision}",
    "follow-start": "get --prefix item- --sort-by MODIFY",
    "commit": "txn",
    "variables": "get --prefix item-",
}
HOLDFAST_PROGRAM = f"""
import holdfast
with holdfast.Client() as client:
    print('"%s"' % client.state.object("bench", "cli").get("{key(0)}"))
"""
ETCD_PROGRAM = f"""
import asyncio, os, aetcd
async def main():
    host, port = os.environ["ETCDCTL_ENDPOINTS"].split(":")
    async with aetcd.Client(host, int(port)) as client:
        print((await client.get(b"{key(0)}")).value.decode())
asyncio.run(main())
"""


class Session:
    """A command, and what its input needs."""

    def __init__(self, job: Job) -> None:
        self.job, self.values, self.keys = job, Values(job.value_bytes), job.own_keys()
        self.commits = 0
        if job.interface == "program":
            self.command = [sys.executable, "-c", ETCD_PROGRAM if job.is_etcd else HOLDFAST_PROGRAM]
        else:
            line = (ETCDCTL if job.is_etcd else HOLDFAST)[job.work]
            program = "etcdctl" if job.is_etcd else os.environ["HOLDFAST_BINARY"]
            words = shlex.split(line.format(job=job, key=key(0), own=self.keys[0]))
            self.command = [program, *words]

    def run(self, given: bytes = b"") -> bytes:
        """What the command prints for this input. It must exit with 0."""
        done = subprocess.run(self.command, input=given, capture_output=True)
        if done.returncode:
            raise RuntimeError(f"{shlex.join(self.command)} failed: {done.stderr.decode()}")
        return done.stdout

    def count_items(self) -> int:
        """Reads the job's items from a command that would go on, and kills it."""
        pipe = subprocess.PIPE
        with subprocess.Popen(self.command, stdout=pipe, stderr=pipe) as process:
            assert process.stdout
            blocks = iter(partial(os.read, process.stdout.fileno(), 1 << 16), b"")
            count = count_in(blocks, ITEM, self.job.size)
            process.kill()
            if count != self.job.size:
                sys.stderr.buffer.write(process.communicate()[1])
        return count

    def script(self) -> bytes:
        """The steps of a commit that compares and writes each variable."""
        version, value = self.commits, self.values.new().decode()
        self.commits += 1
        puts = [f"put {name} {value}" for name in self.keys]
        if self.job.is_etcd:
            lines = [*(f'ver("{name}") = "{version}"' for name in self.keys), "", *puts, "", "", ""]
        else:
            lines = [*(f"expect {name} {version or 'absent'}" for name in self.keys), *puts]
        return "\n".join(lines).encode()


async def call(it: Session, _task: int) -> None:
    """Runs the command, and checks its exit code and its output."""
    work, size = it.job.work, it.job.size
    if work in ENDLESS:
        expect(it.count_items(), size)
    elif work == "commit":
        expect(it.run(it.script()).startswith(b"FAILURE"), False)
    elif work in ("set", "save"):
        it.run(it.values.new())
    elif work in ("get", "load"):
        expect(len(it.run().rstrip()), size)
    elif work == "delete-prefix":
        expect(int(re.sub(rb"\D", b"", it.run())), size)
    elif work == "lock":
        it.run()
    else:
        expect(it.run().count((MASTER if work == "masters" else ITEM).encode()), size)
