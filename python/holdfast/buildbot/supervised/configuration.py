"""Adds the plugin to a loaded ``master.cfg``, with the settings of ``holdfast.cfg``."""

from __future__ import annotations

import ast
import difflib
import inspect
import os
import runpy
from typing import TYPE_CHECKING, Any

from buildbot.config import ConfigErrors

from holdfast._engine.environment import endpoints_of
from holdfast.buildbot import adapter
from holdfast.buildbot.service import Holdfast
from holdfast.buildbot.shared.settings import MQ_TYPE
from holdfast.buildbot.supervised.files import describe
from holdfast.buildbot.supervisor.directory import SETTINGS
from holdfast.errors import BadRequest

if TYPE_CHECKING:
    from holdfast.buildbot.core.supervision import Supervision

FIXED = {"database": "shared", "standby": True}
_NAMES = set(inspect.signature(Holdfast.checkConfig).parameters) - {"self"}


def with_plugin(site: dict[str, Any], supervision: Supervision) -> dict[str, Any]:
    """Returns a copy of ``BuildmasterConfig`` that has the plugin and its message queue.

    Raises:
        ConfigErrors: the settings are wrong, or contradict the supervisor.
    """
    services = list(site.get("services", []))
    given = [one for one in services if isinstance(one, Holdfast)]
    in_master = _arguments(given[0]) if given else {}
    in_file = _read(site)
    errors = [
        f"{SETTINGS} and util.Holdfast(…) in master.cfg both set {name}; remove one of them"
        for name in sorted(in_file.keys() & in_master.keys() - FIXED.keys())
    ]
    if given and any(in_master.get(name) != value for name, value in FIXED.items()):
        errors.append(
            "holdfast-buildbot runs a standby on the same database. Give util.Holdfast(…) in "
            "master.cfg the arguments database='shared', standby=True, or remove it"
        )
    errors += [
        f"{SETTINGS} sets {name}, which is always {value!r} under holdfast-buildbot; remove it"
        for name, value in FIXED.items()
        if in_file.get(name, value) != value
    ]
    if given and "endpoints" not in {**in_file, **in_master}:
        try:
            endpoints_of(None, "")
        except BadRequest as error:
            errors.append(error.message)
    if errors:
        raise ConfigErrors(errors)
    plugin = Holdfast(**{**(_from_environment() if given else {}), **in_file, **in_master, **FIXED})
    plugin.supervision = supervision
    others = [one for one in services if not (given and one is given[0])]
    queue = site.get("mq", {})
    if queue.get("type", "simple") == "simple":
        queue = {**queue, "type": MQ_TYPE}
    return {**site, "mq": queue, "services": [*others, plugin]}


def _arguments(plugin: Holdfast) -> dict[str, Any]:
    args, kwargs = adapter.services.arguments_of(plugin)
    named = {**dict(zip(["endpoints"], args)), **kwargs}
    return {name: value for name, value in named.items() if value is not None}


def _from_environment() -> dict[str, Any]:
    """Returns the cluster settings in the environment.

    They apply only to the site's own ``util.Holdfast(…)``.
    """
    names = {"endpoints": "HOLDFAST_ENDPOINTS", "credential": "HOLDFAST_CREDENTIAL"}
    return {name: os.environ.get(variable) or None for name, variable in names.items()}


def _read(site: dict[str, Any]) -> dict[str, Any]:
    """Runs the file, which sees the configuration as ``c``, and returns its variables."""
    if not SETTINGS.exists():
        return {}
    try:
        variables = runpy.run_path(str(SETTINGS), {"c": site})
    except Exception as error:
        raise ConfigErrors([f"{SETTINGS}: {describe(error)}"]) from None
    found = {
        name: value
        for name, value in variables.items()
        if not (name[0] == "_" or name == "c" or inspect.ismodule(value))
        if name in _NAMES or not callable(value)
    }
    if unset := sorted(_annotated(SETTINGS.read_bytes()) - variables.keys()):
        raise ConfigErrors([f"{SETTINGS}: '{x}: …' sets nothing; write {x} = …" for x in unset])
    if unknown := sorted(found.keys() - _NAMES):
        raise ConfigErrors([_unknown(name) for name in unknown])
    return found


def _annotated(source: bytes) -> set[str]:
    """Returns the names written as ``name: value``, which Python reads as type annotations."""
    targets = (one.target for one in ast.parse(source).body if isinstance(one, ast.AnnAssign))
    return {one.id for one in targets if isinstance(one, ast.Name) and one.id[0] != "_"}


def _unknown(name: str) -> str:
    similar = difflib.get_close_matches(name, _NAMES, 1)
    advice = f"did you mean {similar[0]}?" if similar else "begin your own names with _"
    return f"{SETTINGS}: {name} is not a setting; {advice}"
