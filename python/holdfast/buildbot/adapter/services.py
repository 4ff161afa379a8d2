"""Services in general, and their managers."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_MANAGER = Part("buildbot.util.service:BuildbotServiceManager")
_SERVICE = Part("buildbot.util.service:BuildbotService")
_IRC = Part("buildbot.reporters.irc:IrcStatusFactory")

_MANAGER.sets(Use.ALWAYS, "namedServices")
_SERVICE.sets(Use.ALWAYS, "configured objectid")
_IRC.uses(Use.SHARED, "shutdown p")

ADD = Part("buildbot.util.service:AsyncMultiService").hook(Use.SHARED, "addService(service)")
"""A new scheduler, worker, lock or port gets its patches before it starts."""
STOP = Part("buildbot.util.service:AsyncMultiService").hook(Use.ALWAYS, "stopService()")
"""One service's error would cut short the stop of the others. The database must stop last."""
CONFIGURED = _MANAGER.hook(Use.ALWAYS, "get_service_config(new_config)")
"""A standby leaves out the services that run only on the active master."""
RECONFIGURE = _MANAGER.hook(Use.ALWAYS, "reconfigServiceWithBuildbotConfig(new_config)")
"""Buildbot starts services in any order, but the plugin must be the first."""
IRC_CONNECTING = _IRC.hook(Use.SHARED, "startedConnecting(connector)")
"""The factory keeps no handle of a reconnection that it has already scheduled."""

ARGUMENTS = ("_config_args", "_config_kwargs")
"""For ``compare_attrs``: the attributes that :func:`arguments_of` reads."""


@_SERVICE.uses(Use.ALWAYS, "_config_args _config_kwargs")
def arguments_of(service: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Returns the arguments that ``master.cfg`` has given a service."""
    return service._config_args, service._config_kwargs


@_SERVICE.sets(Use.ALWAYS, "_config_args _config_kwargs")
def set_arguments(service: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Replaces a service's arguments. Buildbot keeps the original ones after a reconfiguration."""
    service._config_args, service._config_kwargs = args, kwargs
