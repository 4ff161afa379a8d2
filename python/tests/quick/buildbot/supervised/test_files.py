"""A master reports the site's files as it has loaded them."""

from __future__ import annotations

from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

import pytest

from holdfast.buildbot.supervised import files


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Writes a module, and imports it into an otherwise empty interpreter."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(files, "sys", interpreter := ModuleType("sys"))
    frozen = module_from_spec(ModuleSpec("frozen", None, origin="master.cfg"))
    modules = interpreter.modules = {"lazy": object(), "frozen": frozen, "files": files}
    Path("master.cfg").touch()

    def load(name, text=""):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
        modules[name] = module_from_spec(spec_from_file_location("module", tmp_path / name))

    return load


def test_installed_modules_are_left_out(load):
    for name in ("own.py", "site-packages/a.py", "dist-packages/b.py"):
        load(name)
    loaded = files.Loaded()
    loaded.add(["missing.cfg"])
    assert list(loaded.digests) == ["own.py"]


def test_digest_changes_only_with_a_reload_also_at_the_limit(load, monkeypatch):
    monkeypatch.setattr(files, "FILES_MAX", 1)
    loaded = files.Loaded()
    load("own.py")
    loaded.add([])
    before = dict(loaded.digests)
    Path("own.py").write_text("edited")
    loaded.add(["master.cfg"])
    assert loaded.digests == before
    load("own.py", "edited")
    loaded.add([])
    assert loaded.digests["own.py"] != before["own.py"]
