"""``up`` deletes only what it has installed, and nothing on storage that masters share."""

# guarantee: site-stays-redundant

from __future__ import annotations

import py_compile
import shutil

import pytest

from holdfast_site.errors import Failure

UPLOADS = {"a.zip": "a", "deep/b.zip": "b"}


@pytest.fixture
def source(machine):
    """A folder that has come along from the old master, and was installed."""
    folder = machine.path / "master/the uploads"
    machine.put(folder, UPLOADS)
    machine.up()
    return folder


@pytest.fixture(params=["link", "mount"])
def shared(machine, source, request):
    """Where the installed folder has moved to."""
    live = machine.live / source.name
    if request.param == "mount":
        machine.mount(live)
        return live
    live.symlink_to(live.rename(machine.root / "nas"))
    return machine.root / "nas"


def test_shared_files_stay_when_their_stale_copy_is_removed(machine, source, shared, capsys):
    shutil.rmtree(source)
    machine.up()
    assert machine.files(shared) == UPLOADS
    assert (machine.live / source.name).samefile(shared)
    assert (
        "left the uploads, the uploads/a.zip, the uploads/deep and 1 more"
        in capsys.readouterr().err
    )


def test_shared_files_stay_when_the_source_becomes_a_link_too(machine, source, shared):
    shutil.rmtree(source)
    source.symlink_to(machine.root / "nas")
    machine.up()
    assert machine.files(shared) == UPLOADS


def test_shared_file_is_overwritten_only_if_it_is_as_installed(machine, source, shared):
    machine.put(shared, {"a.zip": "built", "c.zip": "built"})
    machine.put(source, {"a.zip": "stale", "c.zip": "stale", "deep/b.zip": "edited"})
    machine.up()
    assert machine.files(shared) == {"a.zip": "built", "c.zip": "built", "deep/b.zip": "edited"}


def test_undoing_a_deploy_deletes_no_shared_file(machine, source, shared):
    machine.put(shared, {"c.zip": "built"})
    machine.put(source, {"c.zip": "built", "d.zip": "new", "../own.py": "broken"})
    with pytest.raises(Failure, match="NameError"):
        machine.up()
    assert machine.files(shared) == {**UPLOADS, "c.zip": "built", "d.zip": "new"}


def test_first_installation_keeps_a_link_that_is_there(new):
    new.up()
    new.put(new.root / "nas", {"a.zip": "built"})
    (new.live / "uploads").symlink_to(new.root / "nas")
    new.edit({"uploads/a.zip": "stale"})
    new.found()
    assert (new.live / "uploads/a.zip").read_text() == "built"


def test_only_unchanged_files_of_the_source_are_deleted(machine, source):
    live = machine.live / source.name
    machine.put(live, {"a.zip": "built again", "c.zip": "built"})
    shutil.rmtree(source)
    machine.up()
    assert sorted(one.name for one in live.iterdir()) == ["a.zip", "c.zip"]


def test_folder_becomes_a_link_and_a_folder_again(machine, source):
    live, target = machine.live / source.name, machine.root / "nas"
    source.symlink_to(source.rename(target))
    machine.up()
    assert live.is_symlink()
    source.unlink()
    machine.put(source, {**UPLOADS, "a.zip": "edited", "../own.py": "broken"})
    with pytest.raises(Failure, match="NameError"):
        machine.up()
    assert live.is_symlink()
    machine.edit({"own.py": "new"})
    machine.up()
    assert machine.files(live) == {**UPLOADS, "a.zip": "edited"}
    assert machine.files(target) == UPLOADS


def test_bytecode_goes_with_its_module(machine):
    machine.edit({"lib/steps.py": ""})
    machine.up()
    for name in ("own.py", "lib/steps.py"):
        py_compile.compile(str(machine.live / name), doraise=True)
    shutil.rmtree(machine.path / "master/lib")
    machine.edit({"own.py": "new"})
    machine.up()
    assert not list(machine.live.rglob("*.pyc"))
    assert not (machine.live / "lib").exists()


@pytest.mark.parametrize("failing", ["buildbot checkconfig", "tar -xf", "tar -cf"])
def test_failed_deploy_leaves_the_files_and_the_master_as_they_were(machine, source, failing):
    before, process, once = machine.files(machine.live), machine.master, iter([True])
    shutil.rmtree(source)
    machine.edit({"own.py": "new", "lib/added.py": ""})
    machine.failing = lambda command: command.startswith(failing) and next(once, False)
    with pytest.raises(Failure, match="No space"):
        machine.up()
    assert (machine.files(machine.live), machine.master) == (before, process)
    assert (machine.report().is_unfinished, machine.report().runs_old_files) == (True, False)
    machine.up()
    assert machine.master.code == "new"
    assert not (machine.live / source.name).exists()
