"""Patches and private names stay in the adapter, which declares each of them."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest
from buildbot.process.botmaster import BotMaster
from buildbot.process.build import Build

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.parts import DECLARED, Use

ADAPTER = Path(adapter.__file__).parent
INSIDE = sorted(ADAPTER.glob("*.py"))
OUTSIDE = sorted(set(ADAPTER.parent.rglob("*.py")) - set(INSIDE))
PRIVATE = re.compile(r"_[a-zA-Z]\w*")
OF_PYTHON = {"_exit", "_current_frames", "_getframe", "_replace", "_asdict", "_fields"}
"""These belong to ``os``, ``sys`` and named tuples."""
OTHERS = ("buildbot", "buildbot_worker", "twisted", "sqlalchemy")


def nodes(*paths):
    return [node for path in paths for node in ast.walk(ast.parse(path.read_text()))]


def is_self(node):
    return isinstance(node, ast.Name) and node.id in ("self", "cls")


def is_call(node, *names):
    return isinstance(node, ast.Call) and getattr(node.func, "id", None) in names


def is_stored(node):
    return isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)


def foreign_names(found):
    """Returns the private names that some code uses, and does not define."""
    own = {one.name for one in found if isinstance(one, (ast.FunctionDef, ast.AsyncFunctionDef))}
    own |= {one.attr for one in found if is_stored(one) and is_self(one.value)}
    own |= {one.id for one in found if isinstance(one, ast.Name) and type(one.ctx) is ast.Store}
    used = {one.attr for one in found if isinstance(one, ast.Attribute)}
    for one in found:
        if is_call(one, "getattr", "hasattr", "setattr"):
            used.add(str(getattr(one.args[1], "value", "")))
        elif isinstance(one, ast.ImportFrom) and one.module.partition(".")[0] in OTHERS:
            used.update(alias.name for alias in one.names)
    return set(filter(PRIVATE.fullmatch, used - own - OF_PYTHON))


def patches_in(found):
    """Returns the statements that replace a function or a hook without the adapter."""
    hooks = {one.name for one in DECLARED if isinstance(one, adapter.parts.Hook)}
    patches = [one for one in found if is_call(one, "setattr", "delattr", "Part", "Hook")]
    for one in found:
        if isinstance(one, (ast.Assign, ast.Delete)):
            is_function = isinstance(getattr(one, "value", None), ast.Lambda)
            targets = [
                each for each in ast.walk(one) if is_stored(each) and not is_self(each.value)
            ]
            if any(is_function or each.attr in hooks for each in targets):
                patches.append(one)
    return list(map(ast.unparse, patches))


def test_private_names_of_others_are_used_only_in_the_adapter():
    assert foreign_names(nodes(*OUTSIDE)) == set()


def test_only_the_adapter_patches():
    assert patches_in(nodes(*OUTSIDE)) == []


@pytest.mark.parametrize(
    "source",
    [
        "build._acquiringLock",
        "getattr(step, '_waitingForLocks', None)",
        "from buildbot.util.poll import _Descriptor",
        "build.stopBuild = stop",
        "del service.activate",
        "worker.anything = lambda: None",
        "setattr(worker, name, function)",
    ],
)
def test_these_checks_find_a_breach(source):
    found = list(ast.walk(ast.parse(source)))
    assert foreign_names(found) or patches_in(found)


def test_adapter_declares_its_private_names():
    assert foreign_names(nodes(*INSIDE)) <= {one.name for one in DECLARED}
    assigned = {one.attr for one in nodes(*INSIDE) if is_stored(one) and not is_self(one.value)}
    assert set(filter(PRIVATE.fullmatch, assigned)) <= {
        one.name for one in DECLARED if one.is_assigned
    }
    assert {path.stem for path in INSIDE} - {*adapter.__all__} == {
        "__init__",
        "guards",
        "parts",
        "patches",
    }


def test_each_hook_has_a_reason_and_a_user():
    source = "".join(path.read_text() for path in OUTSIDE)
    for path in INSIDE:
        text = path.read_text()
        body = ast.parse(text).body
        for one, after in zip(body, [*body[1:], None]):
            if isinstance(one, ast.Assign) and ".hook(" in ast.unparse(one):
                name = one.targets[0].id
                assert isinstance(getattr(after, "value", None), ast.Constant), f"{name}: why?"
                is_used = re.search(rf"\b{path.stem}\.{name}\b", source)
                assert is_used or len(re.findall(rf"\b{name}\b", text)) > 1, f"{name} is unused"


def test_installed_buildbot_has_all_declared_parts():
    assert guards.complaint(~Use.NEVER) is None


@pytest.mark.parametrize("name", ["stopBuild", "__init__"])
def test_patch_in_master_cfg_is_accepted(monkeypatch, name):
    # Like Buildbot, this gives the function no module.
    monkeypatch.setattr(Build, name, eval("lambda *arguments: None", {}))
    guards._is_set_by_a_method.cache_clear()
    try:
        assert guards.complaint(~Use.NEVER) is None
        gone = adapter.builds.STOP._replace(name="gone", parameters=None)
        monkeypatch.setattr(guards, "DECLARED", [gone])
        assert "Build.gone" in guards.complaint(Use.SHARED)
    finally:
        guards._is_set_by_a_method.cache_clear()


def test_assigned_attribute_that_has_become_read_only_is_refused(monkeypatch):
    monkeypatch.setattr(BotMaster, "shuttingDown", property(lambda _: False), raising=False)
    assert "BotMaster.shuttingDown (it is read-only)" in guards.complaint(Use.STANDBY)
    assert guards.complaint(Use.SHARED) is None
