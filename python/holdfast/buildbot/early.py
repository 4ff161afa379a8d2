"""Wraps methods of Buildbot that run before the plugin starts, or outside of it.

They are wrapped in memory when ``master.cfg`` imports the plugin, because Buildbot has no hook for
this:

- Buildbot starts the services of ``c['services']`` in an arbitrary order. Services that started
  before the plugin would use state in the master's own database, and later ones state in the
  cluster. So the plugin starts first.
- A service cannot see the rest of the configuration when it is checked. So the plugin checks it
  when the services are loaded, and ``buildbot checkconfig`` reports errors.
- A starting master exits if its database is away. On a shared database, it waits instead.
- A starting master cleans up after its last run before it starts any service. On a shared database,
  another master may be doing the same. So that layout starts as soon as there is a message queue.
- Buildbot stops from its handler of SIGTERM, which Python runs in the context of the code that it
  interrupts. If that is a poll, the whole stop would run under the poll's claim, and be refused.
- That handler ends the process only if every service stops without an error. So errors are logged.
- The REST API can break the web port (:mod:`.adapter.rest`).

The type ``holdfast`` of ``c['mq']`` is registered here, too.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa
from buildbot import config
from buildbot.config.master import MasterConfig
from buildbot.db.model import Model
from buildbot.master import BuildMaster
from buildbot.mq.connector import MQConnector
from buildbot.util.service import BuildbotServiceManager
from twisted.application.service import MultiService
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.notes import note_failure
from holdfast.buildbot.shared import settings
from holdfast.buildbot.shared.database.wait_for_database import wait_for_database

if TYPE_CHECKING:
    from buildbot.util.service import BuildbotService


Call = Callable[..., Any]


def wrap(plugin: type[BuildbotService]) -> None:
    """Wraps the methods. ``plugin.check_sources`` gets the change sources of a configuration."""
    for kind, hook, wrapper in (
        (MasterConfig, adapter.master.LOAD_SERVICES, _load_and_check),
        (Model, adapter.database.IS_CURRENT, _wait_and_ask),
        (MQConnector, adapter.messages.SET_UP, _set_up_and_join),
        (BuildbotServiceManager, adapter.services.RECONFIGURE, _start_plugin_first),
    ):
        Patches().wrap(kind, hook, functools.partial(wrapper, plugin))
    Patches().wrap(BuildMaster, adapter.master.TERMINATE, _stop_in_a_new_turn)
    adapter.rest.mend()
    queue = {"class": "holdfast.buildbot.shared.messages.mq.HoldfastMQ", "keys": {"debug"}}
    adapter.messages.add_type(settings.MQ_TYPE, queue)


def _load_and_check(
    plugin: type[BuildbotService], load: Call, site: Any, filename: str, config_dict: dict[str, Any]
) -> None:
    load(site, filename, config_dict)
    plugins = _plugins(site.services, plugin)
    for service in plugins:
        service.check_sources(site.change_sources)
        service.check_site(site, filename)
    for conflict in settings.conflicts(site, is_shared=any(one.is_shared for one in plugins)):
        config.error(f"Holdfast: {conflict}")


async def _wait_and_ask(plugin: type[BuildbotService], is_current: Call, model: Any) -> Any:
    master = model.db.master
    plugins = _plugins(master.config.services, plugin)
    # Commands such as `buildbot upgrade-master` never start their master, and do not wait.
    if any(one.is_shared for one in plugins) and master.initLock.locked:
        await wait_for_database(master)
    return await is_current(model)


async def _set_up_and_join(plugin: type[BuildbotService], set_up: Call, connector: Any) -> None:
    await set_up(connector)
    for service in _plugins(connector.master.config.services, plugin):
        if service.is_shared:
            await service.start_layout(connector.master)


async def _start_plugin_first(
    plugin: type[BuildbotService], reconfigure: Call, manager: Any, new_config: Any
) -> None:
    for service in _plugins(manager.get_service_config(new_config), plugin):
        before = manager.namedServices.get(service.name)
        if before is None or not before.canReconfigWithSibling(service):
            await _replace(manager, before, service)
    await reconfigure(manager, new_config)


def _stop_in_a_new_turn(stop: Call, master: Any) -> defer.Deferred[None]:
    turn: defer.Deferred[None] = defer.Deferred()
    turn.addCallback(lambda _: _log_errors_of_stops(master))
    turn.addCallback(lambda _: stop(master))
    note_failure(turn, "stopping the master")
    master.reactor.callFromThread(turn.callback, None)
    return turn


def _log_errors_of_stops(parent: Any) -> None:
    """Keeps one service's error from cutting short the stop of the others."""
    for service in parent if isinstance(parent, MultiService) else ():
        Patches().wrap(
            service, adapter.services.STOP, functools.partial(_stop_and_log, service.name)
        )
        _log_errors_of_stops(service)


def _stop_and_log(name: str | None, stop: Callable[[], Any]) -> defer.Deferred[Any]:
    stopping = defer.maybeDeferred(stop)
    note_failure(stopping, f"stopping the service {name!r}")
    return stopping


def _plugins(services: dict[str, Any], plugin: type[BuildbotService]) -> list[Any]:
    return [service for service in services.values() if isinstance(service, plugin)]


async def _replace(manager: Any, before: Any, service: Any) -> None:
    """Replaces a service the way Buildbot would, so that Buildbot has nothing left to do."""
    if before is not None:
        await before.stopService()
        Patches().set(before, adapter.services.STOP, lambda: None)
        await before.disownServiceParent()
    kind = type(service)
    name = f"{kind.__module__}.{kind.__name__}"
    if not service.is_shared:
        known = sa.select(Model.objects.c.id).filter_by(name=service.name, class_name=name)
        service.has_run_before = bool(await manager.master.db.pool.do(lambda x: x.scalar(known)))
    service.objectid = await manager.master.db.state.getObjectId(service.name, name)
    await service.setServiceParent(manager)
