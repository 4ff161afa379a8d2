"""A real session-based script on the local backend, followed by GC3Pie's tools."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import types
from pathlib import Path

import pytest
from gc3libs.persistence.store import make_store
from gc3libs.session import Session

from tests.support.checkout import binary
from tests.support.cluster import wait_until
from tests.support.scale import NEVER, bound
from tests.system.gc3 import script
from tests.system.gc3.tasks import Echo, Job

PACKAGE = Path(__file__).parents[3]
LAUNCH = [sys.executable, str(PACKAGE / "data/scripts/holdfast-gc3")]
STEPS = 3
IMPORTS = "import gc3libs\nimport holdfast.gc3\n"

RESOURCES = """\
[auth/none]
type = none

[resource/localhost]
type = shellcmd
transport = local
auth = none
max_cores = {cores}
max_cores_per_job = 1
max_memory_per_core = 16 GiB
max_walltime = 9 hours
architecture = x86_64, i686
override = no
resourcedir = {directory}
"""


class Home:
    """A user's home, with GC3Pie's configuration in it."""

    def __init__(self, directory: Path, cores: int) -> None:
        self.directory = directory
        shutil.copy(script.__file__, directory / "script.py")
        resources = RESOURCES.format(cores=cores, directory=directory / "resource")
        (directory / "gc3pie.conf").write_text(resources)
        self.environment = {
            **os.environ,
            "HOME": str(directory),
            "PYTHONPATH": str(PACKAGE),
        }

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Starts the launcher."""
        return subprocess.Popen(
            [*LAUNCH, *arguments],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, *arguments: str) -> str:
        """Runs the launcher, which must succeed; returns its output."""
        process = self.start(*arguments)
        try:
            printed, _ = process.communicate(timeout=bound(30))
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
        assert process.returncode == 0, printed
        return printed

    def fail(self, *arguments: str, launch: list[str] = LAUNCH) -> str:
        """Runs a program, which must fail; returns its stderr, which is a pipe."""
        done = subprocess.run(
            [*launch, *arguments],
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=bound(20),
        )
        assert done.returncode == 1, done.stderr
        assert "reraise" not in done.stderr
        return done.stderr

    def tool(self, name: str, *arguments: str) -> str:
        """Runs one of GC3Pie's tools on the session; returns its output."""
        # So that it finds the classes of tasks.
        self.environment["PYTHONPATH"] = f"{PACKAGE}:{self.directory}"
        return self.run(name, "--config-files", "gc3pie.conf", "-s", "S", *arguments)

    def script(self, url: str, session: str = "S") -> list[str]:
        """The command line of the script."""
        return ["script.py", "--config-files", "gc3pie.conf", "-s", session, "-u", url, "-C", "1"]


@pytest.fixture
def home(tmp_path):
    return Home(tmp_path, cores=STEPS)


@pytest.mark.usefixtures("local_backend")
def test_script_runs_to_its_end_and_tools_see_it(home, url):
    printed = home.run(*home.script(url))
    assert f"TERMINATED  {STEPS}/{STEPS}" in printed
    outputs = sorted(home.directory.glob("step-*/out.txt"))
    assert [output.read_text() for output in outputs] == [f"done step-{n}\n" for n in range(STEPS)]
    ids = make_store(url).list(class_name="Step", state="TERMINATED")
    assert (home.directory / "S/session_ids.txt").read_text().split() == ids
    assert len(ids) == STEPS
    assert home.tool("gselect", "--state", "TERMINATED").split()[-STEPS:] == ids
    assert home.tool("ginfo").count("returncode: 0") == STEPS
    # Run the script again: nothing is left to do, and nothing is done twice.
    assert f"TERMINATED  {STEPS}/{STEPS}" in home.run(*home.script(url))
    assert make_store(url).list() == ids
    home.tool("gclean", *ids)
    assert make_store(url).list() == []


# guarantee: fenced-writes
@pytest.mark.usefixtures("local_backend")
def test_script_saves_under_commands_until_they_end(home, cluster, namespace, url):
    # As in the guide, the grants are in another namespace than the store.
    place = [f"--endpoints={cluster.text}", f"--namespace={namespace}-x", f"--ttl={NEVER:.0f}s"]
    claim = ["changesource", "claim", "job", "--as=a", *place, "--"]
    lock = [binary(), "lock", "session", *place, "--"]
    launch = ["env", "-C", str(home.directory), f"HOME={home.directory}", f"PYTHONPATH={PACKAGE}"]
    shell = ["sh", "-c", 'printenv HOLDFAST_GRANTS; exec "$@"', "-"]
    printed = cluster.run(*claim, *lock, *shell, *launch, *LAUNCH, *home.script(url))
    assert f"TERMINATED  {STEPS}/{STEPS}" in printed
    ids = make_store(url).list()
    home.environment["HOLDFAST_GRANTS"] = printed.splitlines()[0]
    assert "inherited from the claim of job" in home.fail(*home.script(url, "late"))
    assert make_store(url).list() == ids


# By itself, GC3Pie overwrites the index with the tasks that a tool has loaded.
@pytest.mark.usefixtures("local_backend")
@pytest.mark.parametrize("is_local", [False, True])
def test_tool_with_an_id_leaves_the_other_tasks_in_the_session(home, url, is_local):
    session = Session(str(home.directory / "S"), store_or_url=None if is_local else url)
    first, second, third = (str(session.add(Echo(name))) for name in "abc")
    index = home.directory / "S/session_ids.txt"
    assert "echo-b" in home.tool("ginfo", "-v", second)
    assert index.read_text().split() == [first, second, third]
    home.tool("gclean", second)
    assert index.read_text().split() == [first, third]


# Jobs submitted before a crash are still known after it.
# guarantee: unavailable-is-not-missing
@pytest.mark.usefixtures("local_backend")
def test_script_that_was_killed_goes_on(tmp_path, url):
    home = Home(tmp_path, cores=1)
    first = home.start(*home.script(url))
    store = make_store(url)
    try:
        wait_until(lambda: store.list(state="TERMINATED"), "a step is done", bound(20))
    finally:
        os.killpg(first.pid, signal.SIGKILL)
        first.communicate()
    ids = store.list()
    assert len(ids) == STEPS
    assert f"TERMINATED  {STEPS}/{STEPS}" in home.run(*home.script(url))
    assert store.list(state="TERMINATED") == ids


AWAY = "holdfast://127.0.0.1:1/jobs?timeout_s=0.3"


# Plain GC3Pie prints `RuntimeError: No active exception to reraise`, and nothing to a pipe.
@pytest.mark.usefixtures("local_backend")
def test_programs_that_cannot_use_the_store_say_why(home, url, monkeypatch):
    # The tools do not find the script's module.
    elsewhere = types.ModuleType("elsewhere")
    elsewhere.Job = type("Job", (Job,), {"__module__": "elsewhere"})
    monkeypatch.setitem(sys.modules, "elsewhere", elsewhere)
    Session(str(home.directory / "S"), store_or_url=url).add(elsewhere.Job("x"))
    for arguments in (["gselect", "--state", "NEW"], ["ginfo"]):
        unloadable = home.fail(*arguments, "--config-files", "gc3pie.conf", "-s", "S")
        assert "ModuleNotFoundError: No module named 'elsewhere'" in unloadable
        assert "export PYTHONPATH=DIRECTORY" in unloadable
    (home.directory / "S/store.url").write_text(AWAY)
    for arguments in (["ginfo", "-s", "S"], home.script(AWAY), home.script(AWAY, session="new")):
        printed = home.fail(*arguments)
        assert "error: store unavailable\n  cause: holdfast://127.0.0.1:1/jobs did not" in printed
        assert (
            "help: to see which nodes answer, run: holdfast status --endpoints 127.0.0.1:1;"
            in printed
        )


# The script needs no launcher, and ignores the result of run().
@pytest.mark.usefixtures("local_backend")
def test_script_of_its_own_fails_with_a_status(home):
    text = (home.directory / "script.py").read_text()
    (home.directory / "script.py").write_text(text.replace("import gc3libs\n", IMPORTS, 1))
    printed = home.fail(*home.script(AWAY), launch=[sys.executable])
    assert "error: store unavailable" in printed


def test_launcher_refuses_a_url_that_gc3pie_takes_for_a_directory(home):
    (home.directory / "nothing.py").touch()
    assert not home.run("nothing.py", "-u", "holdfast://a:1/jobs")
    assert not home.run("nothing.py", "-u", "./\ufeffholdfast://a:1/jobs")
    for option in (["-u", "\ufeffholdfast://a:1/jobs"], ["--store-url=\ufeffholdfast://a:1/jobs"]):
        assert "write 'holdfast://a:1/jobs'" in home.fail("nothing.py", *option)


def test_launcher_says_how_it_is_used(home):
    assert "usage: holdfast-gc3 TOOL|SCRIPT" in home.run("--help")
    for arguments, said in [([], "usage: holdfast-gc3"), (["gnothing"], "gnothing")]:
        process = home.start(*arguments)
        printed, _ = process.communicate(timeout=bound(10))
        assert said in printed
        assert process.returncode in (1, 2)


# guarantee: one-package
def test_launcher_without_gc3pie_says_so(tmp_path):
    hidden = tmp_path / "sitecustomize.py"
    hidden.write_text("import sys\nsys.modules['gc3libs'] = None\n")
    environment = {**os.environ, "PYTHONPATH": f"{tmp_path}:{PACKAGE}"}
    done = subprocess.run(
        [*LAUNCH, "gstat"], env=environment, capture_output=True, text=True, timeout=bound(10)
    )
    assert done.returncode == 2
    assert "GC3Pie is not installed" in done.stderr
