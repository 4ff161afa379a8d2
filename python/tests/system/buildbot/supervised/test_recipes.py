"""The guide's recipes, as written. Namespaces stand in for Docker, a parser for systemd."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import getpass
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import PREVIOUS, ROOT
from tests.support.cluster import wait_until
from tests.support.scale import HANG, report

from .rig import COMMAND, SUCCESS, Hooks

CONFIG = "import own; site['title'] = own.TITLE"
FIRST, BROKEN, SECOND = "TITLE = 'first'", "import missing", "TITLE = 'second'"
PROGRAMS = Path(sys.executable).parent
CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--uts", "--kill-child", "sh", "-c"]


def blocks(rig, heading):
    page = (ROOT / "docs/buildbot/one-machine.md").read_text()
    section = page.partition(f"# {heading}\n")[2].partition("\n##")[0]
    section = section.replace("/srv", str(rig.path)).replace("/opt/buildbot", str(PROGRAMS.parent))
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


def start_container(rig, before="true"):
    """Returns its first process, and the words that run a command in it. It has a new host name."""
    if os.geteuid() != 0:
        pytest.skip("namespaces need root")
    rig.env["PATH"] = f"{PROGRAMS}:{rig.env['PATH']}"
    script = f"hostname {os.urandom(4).hex()}; echo; {before} && {blocks(rig, 'In a container')[0]}"
    with (rig.path / "output").open("wb") as output:
        outer = subprocess.Popen([*CONTAINER, script], env=rig.env, stdout=output, cwd=rig.path)
    rig.enter_context(outer), rig.callback(outer.kill)
    children = ["pgrep", "--parent", str(outer.pid)]
    wait_until(lambda: rig.log("../output"), "its shell runs")
    first = int(subprocess.check_output(children))
    return first, f"nsenter --target {first} --pid --mount"


def wait_for_container(rig, inside):
    check = f"{inside} {blocks(rig, 'In a container')[2]}"
    wait_until(lambda: "is the active one" in rig.log("../output"), "a master is active")
    wait_until(lambda: succeeds(check, rig.env), "its health check passes")


def log_to_output(rig):
    tac = rig.directory / "buildbot.tac"
    tac.write_text(re.sub(r"(?s)logfile = .*?emit\)", "", tac.read_text()))


def test_container_takes_an_early_deploy_and_returns_after_a_kill(new_rig):
    with new_rig() as rig:
        log_to_output(rig)
        # Only the directory's lock can show in time that the first masters are dead.
        (rig.directory / "holdfast.cfg").write_text("lease = 300")
        first, inside = start_container(rig, "until test -e go; do sleep 0.1; done")
        restart = [*inside.split(), *COMMAND, "restart", rig.directory]
        with subprocess.Popen(restart, env=rig.env, stderr=subprocess.PIPE, text=True) as early:
            said = early.stderr.readline()
            (rig.path / "go").touch()
            early.communicate()
        assert ("prepares its start" in said, early.returncode) == (True, 0)
        assert rig.status()["supervisor"]["pid"] == 1
        os.kill(first, signal.SIGKILL)
        rig.wait_gone()
        _, inside = start_container(rig)
        wait_for_container(rig, inside)
        assert len({name.split(":")[0] for (name,) in rig.query("SELECT name FROM masters")}) == 2
        reconfig = f"{inside} buildbot reconfig --progress_timeout={HANG} {rig.directory}"
        assert succeeds(reconfig, rig.env)
        # The container may end before the command does.
        succeeds(f"{inside} buildbot stop --no-wait {rig.directory}", rig.env)
        rig.wait_gone()
        assert not os.path.lexists(rig.directory / "twistd.pid")


def test_read_only_directory_needs_only_a_tmpfs(new_rig):
    with new_rig() as rig:
        log_to_output(rig)
        rig.url = f"sqlite:///{(rig.directory / 'state.sqlite').rename(rig.path / 'db')}"
        rig.configure("site['www']['logfileName'] = None")
        (home := rig.directory / ".holdfast").mkdir()
        mounts = "mount --bind -o ro master master; holdfast-buildbot start master 2>refusal"
        _, inside = start_container(rig, f"{mounts}; mount -t tmpfs tmpfs {home}")
        wait_for_container(rig, inside)
        assert f"mount a tmpfs or another writable folder at {home}" in rig.log("../refusal")
        assert rig.title() == "first"
        assert "cannot keep its files" not in rig.log("../output")


@pytest.mark.full
def test_container(new_rig):
    def deploy(code):
        (rig.directory / "own.py").write_text(code)
        command = blocks(rig, "In a container")[1].replace("docker exec buildbot", inside)
        return succeeds(command, rig.env)

    with new_rig(config=CONFIG) as rig:
        log_to_output(rig)
        (rig.directory / "own.py").write_text(FIRST)
        first, inside = start_container(rig)
        assert deploy(FIRST)
        deploy_twice_in_a_build(rig, "in a container", deploy)
        os.kill(first, signal.SIGKILL)
        rig.wait_gone()
        wait_for_container(rig, start_container(rig)[1])
        assert rig.title() == "second"


def install_unit(rig):
    """Makes the link, and returns the unit's text."""
    link, unit = blocks(rig, "Under systemd")
    assert succeeds(link.replace(" buildbot ", f" {getpass.getuser()} "), rig.env)
    return unit


def values(unit, key):
    """An empty value drops the earlier ones."""
    return re.findall(rf"^{key}=(.+)", unit.rpartition(f"{key}=\n")[2], re.M)


def variables(unit):
    return {"PATH": os.defpath, **dict(one.split("=") for one in values(unit, "Environment"))}


def boot(rig, unit):
    """Cuts the power, and starts a unit."""
    rig.kill_all()
    assert all(succeeds(one, variables(unit)) for one in values(unit, "ExecStartPre"))
    return rig.start_in_foreground(shlex.split(*values(unit, "ExecStart")), env=variables(unit))


@pytest.mark.full
def test_unit(new_rig):
    """A release has a module, and a ``buildbot.tac`` that names the ``master.cfg`` for it."""

    def unit_of(code):
        (folder := rig.path / f"releases/{len(code)}").mkdir(exist_ok=True)
        (folder / f"own{len(code)}.py").write_text(code)
        (folder / "master.cfg").write_text(config + CONFIG.replace("own", f"own{len(code)}"))
        (folder / "buildbot.tac").write_text(tac.replace("master.cfg", f"{folder}/master.cfg"))
        addition = blocks(rig, "With a unit whose variables change")[0]
        return base + addition.replace("releases/1", f"releases/{len(code)}")

    def deploy(code):
        unit = unit_of(code)
        env = {**variables(unit), "MAINPID": str(main.pid)}
        return all(succeeds(one, env) for one in values(unit, "ExecReload"))

    with new_rig() as rig:
        base, tac, config = install_unit(rig), rig.log("buildbot.tac"), rig.log("master.cfg")
        main = boot(rig, unit_of(FIRST))
        deploy_twice_in_a_build(rig, "with a unit", deploy)
        boot(rig, unit_of(SECOND))
        assert rig.title() == "second"


@pytest.mark.full
def test_makefile(new_rig):
    """The site's code is a package, so only a new environment brings it."""

    def deploy(code):
        shutil.rmtree(own := repository / "own", ignore_errors=True)
        own.mkdir()
        (own / "pyproject.toml").write_text("[project]\nname = 'own'\nversion = '1'")
        (own / "own.py").write_text(code)
        return succeeds("make deploy >../made", {**rig.env, "PYTHONPATH": ""}, cwd=repository)

    with new_rig(config=CONFIG) as rig:
        repository = rig.path / "repository"
        requirement, makefile = blocks(rig, "With a Makefile or Salt")
        unit = install_unit(rig)
        (rig.directory / "secret").touch()
        rig.configure(f"{CONFIG}; open(basedir + '/secret').close()")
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
        assert "The masters' Python changes" in rig.log("../made")
        for name in ("master.cfg", "holdfast.cfg"):
            (repository / "master" / name).write_text(BROKEN)
        assert not deploy(FIRST)
        boot(rig, unit)
        assert rig.title() == "second"


@pytest.mark.full
def test_supervisor_of_the_previous_release(new_rig):
    def deploy(code):
        (rig.directory / "own.py").write_text(code)
        said = rig.run("restart", code=int(code == BROKEN))
        if code == BROKEN:
            rig.run("status", "--strict", code=1)
        return "Restarted" in said

    with new_rig(config=CONFIG) as rig:
        (rig.directory / "own.py").write_text(FIRST)
        released = rig.use_release(PREVIOUS)
        rig.run("start")
        shutil.rmtree(released)
        assert "already running" in rig.run("start", code=9)
        deploy_twice_in_a_build(rig, f"under the supervisor of {PREVIOUS}", deploy)
        rig.run("stop"), rig.run("start")
        rig.use_release(PREVIOUS)
        assert "already running" in rig.run("start", code=9)
