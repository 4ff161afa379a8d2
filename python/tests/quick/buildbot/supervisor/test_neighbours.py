"""Which processes count as a directory's supervisor, stock master, or coming start."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import os

import pytest

from holdfast.buildbot.supervisor import directory, neighbours, wire

from .programs import WAIT


@pytest.mark.parametrize(
    ("shell", "path"), [("{}/link", "link/master"), ("/", "master"), ("link", "master")]
)
def test_path_keeps_the_links_of_the_shell_if_pwd_is_valid(tmp_path, monkeypatch, shell, path):
    os.symlink(".", "link")
    monkeypatch.setenv("PWD", shell.format(tmp_path))
    assert neighbours.path_as_named("master") == str(tmp_path / path)


@pytest.mark.parametrize(
    ("path", "cwd", "is_displaced"), [("/other/name", ".", False), ("/srv/master", "/", True)]
)
def test_supervisor_is_found_by_its_directory_or_its_path(programs, path, cwd, is_displaced):
    pid = programs.supervisor(path, cwd).pid
    assert neighbours.supervisor("/srv/master") == (pid, is_displaced)


@pytest.mark.parametrize(
    "how",
    [{"cwd": "/"}, {"main": f"pass; {wire.MAIN}"}, {"IS_FORK": "1"}, {"MOVES_TO": "/"}],
    ids=["another site", "another program", "a master's fork", "an orphan of another site"],
)
def test_parent_of_another_process_is_no_supervisor(programs, how):
    programs.supervisor("/other/name", **how)
    assert neighbours.supervisor("/srv/master") is None


def test_site_with_the_same_path_in_a_container_is_another_site(programs, monkeypatch):
    programs.supervisor("/srv/master", cwd="/")
    samefile = os.path.samefile
    monkeypatch.setattr(
        os.path, "samefile", lambda a, b: not a.endswith("/root") and samefile(a, b)
    )
    assert neighbours.supervisor("/srv/master") is None


@pytest.mark.parametrize(
    ("line", "cwd", "has_pid_file", "is_master"),
    [
        ("buildbot start --nodaemon .", ".", False, True),
        ("buildbot start --nodaemon .", "/", True, False),
        ("twistd --pidfile= -ny buildbot.tac", ".", False, True),
        ("twistd -y other.tac", ".", True, True),
        ("twistd -y other.tac", ".", False, False),
        ("holdfast-buildbot start --nodaemon .", ".", True, False),
        ("buildbot checkconfig .", ".", False, False),
        ("pager twistd.log buildbot.tac", ".", False, False),
    ],
)
def test_stock_master_is_told_from_other_programs(programs, line, cwd, has_pid_file, is_master):
    pid = programs.pose_as(f"python {line}", cwd=cwd).pid
    if has_pid_file:
        directory.PID_FILE.write_text(str(pid))
    assert neighbours.stock_master() == (pid if is_master else None)


@pytest.mark.parametrize(
    ("script", "is_coming"),
    [
        ("buildbot upgrade-master {0} && exec holdfast-buildbot start --nodaemon {0}", True),
        ("/bin/holdfast-buildbot start --start_timeout 9 '{0}/' --nodaemon;true", True),
        ("holdfast-buildbot restart --nodaemon 2>&1", True),
        ("holdfast-buildbot start --nodaemon {0}/..", False),
        ("holdfast-buildbot start {0}; echo --nodaemon", False),
        ("buildbot upgrade-master {0}", False),
        ("echo 'holdfast-buildbot start --nodaemon {0}'", False),
        ("echo ' is not closed", False),
    ],
)
def test_start_that_a_shell_has_yet_to_run_is_seen(programs, tmp_path, script, is_coming):
    shell = programs.start(["sh", "-ec", f"{WAIT}\n{script.format(tmp_path)}"])
    assert neighbours.coming_start() == (shell.pid if is_coming else None)


def test_only_the_script_of_a_shell_is_read_as_one(programs):
    start = "holdfast-buildbot start --nodaemon"
    programs.start(["grep", "-c", f"{WAIT}\n{start}"])
    script = programs.pose_as("sh deploy").args[1]
    programs.start(["sh", script, start])
    programs.start(["bash"], {"BASH_ENV": str(script)})
    assert neighbours.coming_start() is None


@pytest.mark.parametrize(
    ("line", "is_coming"),
    [
        ("python3 buildbot upgrade-master", True),
        ("python3 holdfast-buildbot start --nodaemon", True),
        ("python3 holdfast-buildbot stop --nodaemon", False),
        ("python3 buildbot-worker start --nodaemon", False),
        ("python3 buildbot checkconfig", False),
        ("python3 other upgrade-master", False),
        ("man buildbot upgrade-master", False),
    ],
)
def test_program_that_prepares_a_start_is_seen(programs, line, is_coming):
    pid = programs.pose_as(line).pid
    assert neighbours.coming_start() == (pid if is_coming else None)


@pytest.mark.parametrize(
    ("path", "has_own_mounts", "is_coming"),
    [("{}", False, True), ("{}", True, False), (".", False, False), ("/", False, False)],
)
def test_start_of_another_user_needs_an_absolute_path_and_the_same_mounts(
    programs, tmp_path, monkeypatch, path, has_own_mounts, is_coming
):
    pid = programs.pose_as(f"python buildbot upgrade-master {path.format(tmp_path)}").pid
    samefile, read_bytes = os.path.samefile, type(tmp_path).read_bytes

    def without_links_of_processes(one, other):
        if one.startswith("/proc/"):
            raise PermissionError
        return samefile(one, other)

    def with_steady_mounts(file):
        if file.name != "mountinfo":
            return read_bytes(file)
        return bytes(file) if has_own_mounts else b"shared"

    monkeypatch.setattr(os.path, "samefile", without_links_of_processes)
    monkeypatch.setattr(type(tmp_path), "read_bytes", with_steady_mounts)
    assert neighbours.coming_start() == (pid if is_coming else None)
