"""D18: the guide's recipes, as written. Namespaces stand in for Docker, a parser for systemd."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.cluster import wait_until
from tests.support.scale import HANG, report

from .rig import SUCCESS, Hooks

CONFIG = "import own; site['title'] = own.TITLE"
FIRST, BROKEN, SECOND = "TITLE = 'first'", "import missing", "TITLE = 'second'"
PROGRAMS = Path(sys.executable).parent
CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c"]


def blocks(rig, heading):
    page = (ROOT / "docs/guides/buildbot-one-machine.md").read_text()
    section = page.partition(f"# {heading}\n")[2].partition("\n#")[0]
    section = section.replace("/srv", str(rig.path)).replace("/opt/buildbot/bin", str(PROGRAMS))
    return re.findall(r"```\w+\n(.*?)```", section, re.S)


def succeeds(command, env, **options):
    return (
        subprocess.run(command, shell=True, env=env, timeout=10 * HANG, **options).returncode == 0
    )


def deploy_twice_in_a_build(rig, name, deploy):
    rig.start_workers("w", "w2")
    rig.begin_long_build()
    with Hooks(rig) as hooks:
        for code, title in ((BROKEN, "first"), (SECOND, "second")):
            assert deploy(code) == (code != BROKEN)
            assert rig.title() == title
            rig.hook(revision=title)
            built = rig.results("quick").count(SUCCESS)
            wait_until(lambda n=built: rig.results("quick").count(SUCCESS) > n, "the site builds")
        (rig.path / "go").touch()
        rig.wait_healthy()
    rig.assert_scheduled_once(hooks.accepted)
    assert (hooks.failed, rig.results("long")) == ([], [SUCCESS])
    assert set(rig.results("quick")) == {SUCCESS}
    report(f"deploy {name}", f"{len(hooks.accepted)} hooks, none refused, no build retried")


def start_container(rig):
    """Returns its first process, and the words that run a command in it."""
    rig.env["PATH"] = f"{PROGRAMS}:{rig.env['PATH']}"
    outer = rig.start_in_foreground([*CONTAINER, blocks(rig, "In a container")[0]]).pid
    first = int(subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(outer)]))
    return first, f"nsenter --target {first} --pid --mount"


def test_killed_container_starts_again_and_logs_to_its_output(new_rig):
    if os.geteuid() != 0:
        pytest.skip("process namespaces need root")
    with new_rig() as rig:
        tac = rig.directory / "buildbot.tac"
        tac.write_text(tac.read_text().replace("application.setComponent", ""))
        os.kill(start_container(rig)[0], signal.SIGKILL)
        rig.wait_gone()
        _, inside = start_container(rig)
        assert "BuildMaster is running" in (rig.path / "output").read_text()
        reconfig = f"{inside} buildbot reconfig --progress_timeout={HANG} {rig.directory}"
        assert succeeds(reconfig, rig.env)
        # The container may end before the command does.
        succeeds(f"{inside} buildbot stop --no-wait {rig.directory}", rig.env)
        rig.wait_gone()
        assert not os.path.lexists(rig.directory / "twistd.pid")


@pytest.mark.full
def test_container(new_rig):
    def deploy(code):
        (rig.directory / "own.py").write_text(code)
        command = blocks(rig, "In a container")[1].replace("docker exec buildbot", inside)
        return succeeds(command, rig.env)

    with new_rig(config=CONFIG) as rig:
        (rig.directory / "own.py").write_text(FIRST)
        _, inside = start_container(rig)
        deploy_twice_in_a_build(rig, "in a container", deploy)


@pytest.mark.full
def test_unit(new_rig):
    def unit_of(code):
        text = (
            blocks(rig, "Under systemd")[0] + blocks(rig, "With a unit whose variables change")[0]
        )
        text = text.replace("releases/1", f"releases/{len(code)}")
        unit = dict(re.findall(r"^(\w+)=(.*)", text, re.M))
        name, folder = unit["Environment"].split("=")
        Path(folder).mkdir(parents=True)
        Path(folder, "own.py").write_text(code)
        return unit, {"PATH": os.defpath, name: folder}

    def deploy(code):
        unit, env = unit_of(code)
        return succeeds(unit["ExecReload"], {**env, "MAINPID": str(main.pid)})

    with new_rig(config=CONFIG) as rig:
        unit, env = unit_of(FIRST)
        main = rig.start_in_foreground(shlex.split(unit["ExecStart"]), env=env)
        deploy_twice_in_a_build(rig, "with a unit", deploy)


@pytest.mark.full
def test_makefile(new_rig):
    """The site's code is a package, so only a new environment brings it."""

    def deploy(code):
        shutil.rmtree(own := repository / "own", ignore_errors=True)
        own.mkdir()
        (own / "pyproject.toml").write_text("[project]\nname = 'own'\nversion = '1'")
        (own / "own.py").write_text(code)
        return succeeds("make deploy", {**rig.env, "PYTHONPATH": ""}, cwd=repository)

    with new_rig(config=CONFIG) as rig:
        repository = rig.path / "repository"
        requirement, makefile = blocks(rig, "With a Makefile or Salt")
        shutil.copytree(ROOT / "target/python/wheels", repository / "wheels")
        (wheel,) = repository.glob(
            requirement.strip().replace("VERSION", "*").replace("PLATFORM", "*linux*")
        )
        pins = ROOT / "python/requirements/buildbot.txt"
        needs = [f"-c {pins}", "buildbot", "buildbot-www", "./own", f"./wheels/{wheel.name}"]
        (repository / "requirements.txt").write_text("\n".join(needs))
        (repository / "Makefile").write_text(makefile)
        (repository / "master").mkdir()
        shutil.move(rig.directory / "master.cfg", repository / "master")
        assert deploy(FIRST)
        deploy_twice_in_a_build(rig, "with a Makefile", deploy)


@pytest.mark.full
def test_supervisor_of_release_0_5(new_rig):
    def deploy(code):
        (rig.directory / "own.py").write_text(code)
        return "Restarted" in rig.run("restart", code=int(code == BROKEN))

    with new_rig(config=CONFIG) as rig:
        (rig.directory / "own.py").write_text(FIRST)
        released = rig.use_release("0.5.0")
        rig.run("start")
        shutil.rmtree(released)
        assert "one full stop" in rig.run("restart", "--now", code=1)
        deploy_twice_in_a_build(rig, "under the supervisor of 0.5.0", deploy)
        assert (
            len(rig.query("SELECT 1 FROM object_state WHERE value_json LIKE '%needs_beats%'")) == 2
        )
        (rig.directory / ".holdfast").rename(rig.path / "deleted")
        assert "cannot be reached" in rig.run("restart", code=9)
        assert "Stopped" in rig.run("stop")
        rig.wait_gone()
