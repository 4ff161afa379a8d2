"""examples/poll-git.sh copes with odd repositories, and gives up when another master should try."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, binary
from tests.support.cluster import Cluster, wait_until
from tests.support.scale import HANG

COMMIT = "git -C repo commit -q --allow-empty -m commit && git -C repo rev-parse HEAD"


class Poller:
    """The script, with a claim and an empty repository. No guard cleans up after it."""

    def __init__(self, path: Path, environment: dict[str, str], owned: ExitStack) -> None:
        self.path, self._owned = path, owned
        self.environment = {
            **environment,
            "PATH": f"{path}/bin:{environment['PATH']}",
            "TMPDIR": f"{path}/tmp",
            "GIT_CONFIG_GLOBAL": f"{path}/gitconfig",
            "HOLDFAST_CHANGESOURCE": "repo",
        }
        self.run("mkdir bin tmp && touch sleeps && git init -q -b main repo")
        self.run("git config --global user.name a && git config --global user.email a@example.org")
        self.install("holdfast", f'echo "$*" >>calls; exec "{binary()}" "$@"')
        self.install("sleep", "echo >>sleeps; exec /bin/sleep 0.02")
        claimed = json.loads(self.run("holdfast changesource claim repo --as a -o json"))
        self.environment["HOLDFAST_FENCE"] = str(claimed["fence"])

    def run(self, line: str) -> str:
        shell = ["sh", "-ec", line]
        said = subprocess.check_output(shell, cwd=self.path, env=self.environment, timeout=HANG)
        return said.decode().strip()

    def install(self, name: str, script: str) -> None:
        (self.path / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.path / "bin" / name).chmod(0o755)

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Starts the script with a terminal, as a person would."""
        ends = os.openpty()
        for end in ends:
            self._owned.callback(os.close, end)
        script = str(ROOT / "examples/poll-git.sh")
        command = ["setsid", "--ctty", "env", "--default-signal", script, *arguments]
        process = subprocess.Popen(command, cwd=self.path, env=self.environment, stdin=ends[1])
        self._owned.callback(process.kill)
        self._owned.callback(process.wait, HANG)
        self._owned.callback(process.terminate)
        return process

    def sleeps(self) -> int:
        return (self.path / "sleeps").stat().st_size

    def wait_for(self, tip: str) -> None:
        last = "holdfast state get commits/repo last 2>&1 || true"
        wait_until(lambda: self.run(last) == f'"{tip}"', f"{tip} is the last commit")
        self.run(f"holdfast state get commits/repo {tip}")


@pytest.fixture
def poller(tmp_path: Path, cluster: Cluster, namespace: str) -> Iterator[Poller]:
    place = {"HOLDFAST_ENDPOINTS": cluster.text, "HOLDFAST_NAMESPACE": namespace}
    with ExitStack() as owned:
        yield Poller(tmp_path, {**cluster.environment, **place}, owned)


@pytest.mark.parametrize("arguments", [["missing"], ["repo", "missing"]])
def test_it_gives_up_at_the_tenth_failed_fetch(poller: Poller, arguments: list[str]) -> None:
    poller.run(COMMIT)
    assert poller.start(*arguments).wait(HANG) == 1
    assert poller.sleeps() == 9


def test_failures_count_only_in_a_row(poller: Poller) -> None:
    poller.run(COMMIT)
    poller.install("sleep", "echo >>sleeps; if [ -e repo ]; then mv repo x; else mv x repo; fi")
    poller.start()
    wait_until(lambda: poller.sleeps() > 20, "it outlasts ten single failures")


def test_an_empty_repository_is_no_failure(poller: Poller) -> None:
    poller.start()
    wait_until(lambda: poller.sleeps() > 10, "it keeps polling")
    poller.wait_for(poller.run(COMMIT))


@pytest.mark.parametrize("verb", ["get", "create", "set"])
def test_it_gives_up_if_the_nodes_stay_away(poller: Poller, verb: str) -> None:
    poller.run(COMMIT)
    poller.install("holdfast", f'[ "$2" != {verb} ] || exit 3; exec "{binary()}" "$@"')
    assert poller.start().wait(HANG) == 3
    assert poller.sleeps() == 10


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_a_hung_git_and_removes_the_clone(poller: Poller, number: int) -> None:
    poller.install("ssh", "exec 9>running; flock 9; touch hangs; exec cat 8>&1 >/dev/null")
    process = poller.start("localhost:repo")
    wait_until((poller.path / "hangs").exists, "Git hangs")
    process.send_signal(number)
    assert process.wait(HANG) == 143
    assert poller.run("flock running ls tmp") == ""


def test_git_has_no_terminal_to_ask_for_a_password(poller: Poller) -> None:
    poller.install("ssh", "touch asked; read -r password </dev/tty")
    assert poller.start("localhost:repo").wait(HANG) == 1
    assert (poller.path / "asked").exists()


def test_a_new_owner_does_not_rewind_after_a_force_push(poller: Poller) -> None:
    poller.run(COMMIT)
    first = poller.start()
    poller.wait_for(poller.run(COMMIT))
    first.terminate()
    first.wait(HANG)
    poller.run("rm calls && git -C repo commit -q --amend --allow-empty -m amended")
    poller.start()
    poller.wait_for(poller.run("git -C repo rev-parse HEAD"))
    assert poller.run("grep -c '^state set' calls") == "1"


def test_progress_is_stored_before_the_tip_is_reached(poller: Poller) -> None:
    first, second = poller.run(COMMIT), poller.run(COMMIT)
    poller.install("holdfast", f'[ "$4" != {second} ] || exit 5; exec "{binary()}" "$@"')
    assert poller.start().wait(HANG) == 5
    poller.wait_for(first)


def test_without_a_temporary_directory_it_writes_nothing(poller: Poller) -> None:
    poller.run("rmdir tmp")
    before = set(poller.path.iterdir())
    assert poller.start().wait(HANG) == 1
    assert set(poller.path.iterdir()) == before


@pytest.mark.parametrize("branch", ["main", "refs/heads/main"])
def test_it_follows_the_branch_beside_a_tag_of_that_name(poller: Poller, branch: str) -> None:
    poller.run(f"{COMMIT} && git -C repo tag main")
    poller.start("repo", branch)
    poller.wait_for(poller.run(COMMIT))


def test_it_records_a_shallow_source(poller: Poller) -> None:
    poller.run(f"{COMMIT} && {COMMIT} && git clone -q --no-local --depth 1 repo shallow")
    poller.start("shallow")
    poller.wait_for(poller.run("git -C repo rev-parse HEAD"))


def test_the_clone_is_packed(poller: Poller) -> None:
    # Each fetch adds a pack, and two packs are too many.
    poller.run("git config --global fetch.unpackLimit 1 && git config --global gc.autoPackLimit 1")
    poller.run("git config --global maintenance.strategy gc")
    poller.start()
    for _ in range(3):
        poller.wait_for(poller.run(COMMIT))
    assert len(list(poller.path.glob("tmp/*/objects/pack/*.pack"))) == 1
