"""The plugin's parts import each other only in the order of docs/internals/buildbot.md."""

from __future__ import annotations

import ast
from pathlib import Path

import holdfast.buildbot

PACKAGE = Path(holdfast.buildbot.__file__).parent
TOP = ""
"""The files at the top of the package."""
SHARED = [
    "shared.database",
    "shared.messages",
    "shared.link",
    "shared.services",
    "shared.failover",
    "shared.reports",
    "shared.retries",
    "shared.standby",
    "shared",
]
MAY_IMPORT = {
    "adapter": [],
    "remarks": [],
    "core": [],
    "polling": ["core"],
    "connectors": ["core"],
    "export": ["core"],
    "gates": ["core"],
    "separate.order": ["core"],
    "separate": ["core", "polling", "connectors", "separate.order"],
    "separate.checkpoints": ["core", "gates", "polling", "separate"],
    **{part: ["core", "polling", "gates", *SHARED[:nth]] for nth, part in enumerate(SHARED)},
    "service": ["core", "polling", "separate", "separate.checkpoints", "shared", TOP],
    "locks": ["core", "service"],
    "supervisor": [],
    "supervised": ["core", "gates", *SHARED, "service", "locks", "supervisor"],
}


def part_of(module):
    return max((one for one in MAY_IMPORT if f"{module}.".startswith(f"{one}.")), default=TOP)


def imports_of(path):
    """Yields what a file imports from the plug-in, also in functions and for types only."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            assert not getattr(node, "level", 0), f"{path} has a relative import"
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for name in (prefix + alias.name for alias in node.names):
                if name.startswith("holdfast.buildbot."):
                    yield name.removeprefix("holdfast.buildbot.")


def module_of(path):
    return ".".join(path.relative_to(PACKAGE).with_suffix("").parts)


def test_each_folder_has_a_place_in_the_order():
    folders = {module_of(path.parent) for path in PACKAGE.glob("*/**/__init__.py")}
    assert folders == set(MAY_IMPORT) - {"remarks", "service", "shared.link"}


def test_parts_import_only_lower_parts():
    parts = {path: part_of(module_of(path)) for path in PACKAGE.rglob("*.py")}
    upward = [
        f"{module_of(path)} imports {name}"
        for path, part in parts.items()
        for name in imports_of(path)
        if part != TOP and part_of(name) not in (part, "adapter", "remarks", *MAY_IMPORT[part])
    ]
    assert upward == []


def test_services_keep_the_module_names_that_buildbot_stores():
    assert holdfast.buildbot.Holdfast.__module__ == "holdfast.buildbot.service"
    assert holdfast.buildbot.HoldfastOne.__module__ == "holdfast.buildbot.shared.one"
