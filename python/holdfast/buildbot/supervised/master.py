"""Connects a Buildbot master to its supervisor: its configuration, its role and its reports."""

from __future__ import annotations

import os
import re
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Callable

from buildbot.config import ConfigErrors
from buildbot.config.master import MasterConfig
from buildbot.db.exceptions import DatabaseNotReadyError
from buildbot.master import BuildMaster
from buildbot.process.build import Build
from twisted import logger
from twisted.application import app
from twisted.application.service import IServiceCollection
from twisted.internet.error import CannotListenError
from twisted.scripts import twistd

from holdfast.buildbot import adapter, remarks
from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.parts import Use
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.core.loops import Loop, spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.gates import web
from holdfast.buildbot.gates.builds import running_builds
from holdfast.buildbot.locks.service import LockService
from holdfast.buildbot.remarks import Remark
from holdfast.buildbot.shared.database import dialects, stock_row
from holdfast.buildbot.supervised import configuration, duplicate_masters, files, load_lock, logs
from holdfast.buildbot.supervised.connection import ERRORS_MAX
from holdfast.buildbot.supervised.ports import Ports
from holdfast.buildbot.supervisor import directory, wire

if TYPE_CHECKING:
    from collections.abc import Iterable

    from holdfast.buildbot.core.cluster import ClusterSettings
    from holdfast.buildbot.core.supervision import Standing
    from holdfast.buildbot.supervised.connection import Connection

Call = Callable[..., Any]

SLOT_MARK = "#twin-"
"""Separates Buildbot's name for the master from its slot."""
BUILDS_SHOWN_MAX = 10
REQUESTS_MAX = 1000
"""How many running requests are reported. The oldest go first, because a retry keeps its id."""
ERROR_MAX = 500
"""How many characters of a service's error are reported. The log has all of it."""


def run(application: Any, connection: Connection) -> None:
    """Runs the master of a loaded ``buildbot.tac`` until it stops."""
    services: Any = IServiceCollection(application)
    masters = [one for one in services if isinstance(one, BuildMaster)]
    if len(masters) != 1:
        raise ConfigErrors([f"buildbot.tac must start one BuildMaster, and starts {len(masters)}"])
    if lack := guards.complaint(Use.SUPERVISED):
        raise ConfigErrors([f"Holdfast: {lack}"])
    patches = Patches()
    logs.share(patches)
    twin = Supervised(masters[0], connection, patches)
    logs.route(application, twin.is_main, twin.see, is_foreground=connection.orders.is_foreground)
    patches.set(app, adapter.supervised.GET_APPLICATION, lambda *_: application)
    twistd.run()  # type: ignore[no-untyped-call]


class Supervised:
    """This master. See :class:`..core.supervision.Supervision`."""

    def __init__(self, master: BuildMaster, connection: Connection, patches: Patches) -> None:
        orders, reactor = connection.orders, master.reactor
        self.epoch = f"{orders.run}-{orders.nth}"
        self.home: str = master.name
        self.instance_file = str((directory.HOME / f"instance-{orders.slot}").absolute())
        self.watchdog_s = wire.WATCHDOG_S
        self._master = master
        self._connection = connection
        self._suffix = f"{SLOT_MARK}{orders.slot}"
        self._credential = str(directory.CREDENTIAL.absolute())
        self._ports = Ports(reactor, patches, connection)
        self._loaded = files.Loaded()
        self._loaded.add([str(directory.TAC)])
        self._standing: Standing | None = None
        self._layout: Any = None
        self._is_finishing = False
        self._endpoint = orders.endpoint
        self._reconfig = 0
        """The value of ``Orders.reconfig`` for which the last reconfiguration was started."""
        self._is_applied = False
        self._renewals = orders.renewals
        self._is_waiting = False
        """Whether this master's start is only waiting for the database or for another master."""
        self._began: dict[int, float] = {}
        """When each running build was first seen, by its id."""
        self._half_active: dict[str, str] = {}
        """A warning for each failed activation since the last configuration, by name."""
        self._has_own_log = orders.is_first
        """Whether the site's log has the warnings of this master's start."""
        self._loop = Loop(reactor, "following the supervisor", self._round, None)
        self._pulse = Loop(reactor, "reporting to the supervisor", self._beat, wire.PULSE_S)
        patches.wrap(MasterConfig, adapter.supervised.LOAD_DICT, self._load_dict)
        patches.wrap(master.config_loader, adapter.master.LOAD, self._load)
        patches.wrap(master, adapter.master.APPLY, self._apply)
        patches.wrap(master, adapter.master.RECONFIGURE, self._reconfigure)
        patches.wrap(master.db, adapter.supervised.SET_UP_DATABASE, self._set_up_database)
        patches.wrap(master.db.masters, adapter.supervised.FIND_MASTER_ID, self._find_id)
        patches.wrap(Build, adapter.builds.START, self._start_build)
        connection.attach(
            on_orders=lambda: reactor.callFromThread(self._loop.wake),
            is_hung=lambda: self._standing is not None and self._layout.is_hung(),
        )
        self._loop.start()
        self._pulse.start()

    def complete(self, settings: ClusterSettings) -> ClusterSettings:
        """See :class:`..core.supervision.Supervision`."""
        named = replace(settings, master_name=(settings.master_name or self.home) + self._suffix)
        if settings.endpoints or settings.credential:
            return named
        return replace(
            named,
            endpoints=self._endpoint,
            credential=self._credential,
            namespace=settings.namespace or "default",
            is_embedded=True,
        )

    def has_ended(self, epoch: str) -> bool:
        """See :class:`..core.supervision.Supervision`."""
        orders = self._connection.orders
        run, _, nth = epoch.rpartition("-")
        # No master of an earlier run is left, because each of them held the directory's lock.
        return run != orders.run or (int(nth) <= orders.started and int(nth) not in orders.living)

    def has_same_lock(self, epoch: str) -> bool:
        """See :class:`..core.supervision.Supervision`."""
        lock = self._connection.orders.lock
        return bool(lock) and epoch.startswith(lock)

    def is_twin(self, name: str) -> bool:
        """See :class:`..core.supervision.Supervision`."""
        return name == self.home or SLOT_MARK in name

    def follow(self, standing: Standing) -> None:
        """See :class:`..core.supervision.Supervision`."""
        if standing == self._standing:
            return
        self._standing = standing
        if standing.role == wire.ACTIVE and not self._has_own_log:
            self._has_own_log = True
            for warning in self._layout.warnings:
                note(f"warning: {warning}")
        self._loop.wake()
        is_open = standing.role == wire.ACTIVE and not (standing.is_stopping or self._is_finishing)
        self._ports.accept(is_open)
        self._report()

    async def finish_requests(self) -> None:
        """See :class:`..core.supervision.Supervision`."""
        self._is_finishing = True
        self._ports.accept(False)
        if self._standing is not None and self._standing.role != wire.STANDBY:
            await web.answered(self._master.reactor)

    def is_main(self) -> bool:
        """Whether this master's lines belong in the site's log."""
        standing = self._standing
        if standing is None:
            return self._connection.orders.is_first
        if standing.role == wire.STANDBY:
            return standing.has_claim
        # ``buildbot reconfig`` would take the last line of a drained master for a failure.
        return standing.role == wire.ACTIVE or self._master.running

    def see(self, event: logs.Event) -> None:
        """Notes the errors of a start or reconfiguration, which Buildbot only logs."""
        failure = event.get("failure")
        if failure is not None and event.get("why") in _FAILED:
            self._fail(failure.value)
        elif failure is not None and (found := _HALF_ACTIVE.fullmatch(str(event.get("why")))):
            cause = files.describe(failure.value)[:ERROR_MAX]
            if found[1] in self._master.config.services:
                self._half_active[found[1]] = remarks.failed_service(found[1], cause)
            else:
                sentence = f"{found[1]!r} has failed in its activation: {cause}"
                self._half_active[found[1]] = Remark(sentence, remarks.Kind.ACTIVATION_FAILED)
        elif self._standing is None:
            self._connection.tell(last_line=logger.formatEvent(event)[:200])

    async def _beat(self) -> None:
        pulse = self._connection.report.pulse + 1
        if self._standing is not None:
            self._report(pulse=pulse)
        else:
            is_late = self._layout is not None and self._layout.database_wait_s() > wire.PULSE_S
            self._connection.tell(pulse=pulse, is_waiting=self._is_waiting or is_late)

    async def _round(self) -> None:
        master, orders = self._master, self._connection.orders
        if self._standing is None:
            return
        self._layout.look_at_twins()
        if self._standing.is_stopping:
            return
        self._loop.period = None if orders.endpoint == self._endpoint else wire.PULSE_S
        if orders.endpoint != self._endpoint and not master.initLock.locked:
            async with master.initLock:
                self._endpoint = orders.endpoint
                await self._layout.reconfigure(plugins_in(master.config)[0].settings())
                LockService.follow_settings(master)
        if orders.reconfig > self._reconfig:
            self._reconfig = orders.reconfig
            spawn(_awaited(master.reconfig()), "reconfiguring")
        if orders.renewals != self._renewals:
            self._renewals = orders.renewals
            self._ports.renew()

    def _report(self, **more: Any) -> None:
        standing, layout = self._standing, self._layout
        assert standing is not None, "only a configured master reports"
        now, running = time.monotonic(), running_builds(self._master)
        builds = sorted((x for x in running if x.number is not None), key=lambda x: x.buildid)
        self._began = {one.buildid: self._began.get(one.buildid, now) for one in builds}
        failures: list[str] = [
            remarks.failed_service(name, files.describe(error)[:ERROR_MAX])
            for name, error in standing.failed_services.items()
        ]
        failures += list(self._half_active.values())[:ERRORS_MAX]
        warnings = [*failures, *layout.warnings, *standing.warnings]
        if not standing.is_stopping:
            # The heir gets the ports that a stopping master closes.
            more["ports"] = self._ports.in_use()
        self._connection.tell(
            role=standing.role,
            is_ready=standing.is_ready,
            is_stopping=standing.is_leaving,
            has_rival=standing.has_rival,
            builds=[f"{one.builder.name} #{one.number}" for one in builds[:BUILDS_SHOWN_MAX]],
            ages_s=[int(now - self._began[one.buildid]) for one in builds[:BUILDS_SHOWN_MAX]],
            build_count=len(running),
            requests=_requests_of(running),
            has_machines=standing.has_machines,
            has_lease=None if standing.is_stopping else layout.has_lease,
            warnings=warnings,
            warning_kinds=remarks.kinds(warnings),
            starting_services=standing.starting_services,
            files={**self._loaded.digests, wire.CONFIGURATION: standing.configuration or ""},
            last_line="",
            **more,
        )

    def _start_build(self, start: Call, build: Any) -> Any:
        """The build may kill this master before the next pulse."""
        self._connection.tell(requests=_requests_of({build, *running_builds(self._master)}))
        return start(build)

    def _load(self, load: Call) -> Any:
        """Runs in a thread."""
        self._set_waiting(True)
        try:
            with load_lock.held():
                self._set_waiting(False)
                loaded = load()
        except ConfigErrors as error:
            # A traceback in the log has said it better.
            if not self._connection.report.errors:
                self._fail(error)
            raise
        name = os.path.join(self._master.basedir, self._master.configFileName or "")
        self._loaded.add([name, str(directory.SETTINGS)])
        self._loaded.digests.setdefault(str(directory.SETTINGS), "")
        return loaded

    def _set_waiting(self, is_waiting: bool) -> None:
        self._is_waiting = is_waiting
        self._connection.tell(is_waiting=is_waiting)
        # The site's code comes next, and may keep all other threads from running.
        self._connection.flush()

    def _load_dict(self, load: Call, config_dict: dict[str, Any], filename: str) -> Any:
        return load(configuration.with_plugin(config_dict, self), filename)

    async def _apply(self, apply: Call, new_config: Any) -> None:
        plugin: Any = plugins_in(new_config)[0]
        self._layout = self._layout or plugin.layout
        settings, self._half_active = plugin.settings(), {}
        self._connection.tell(needs_node=settings.is_embedded, watchdog_s=settings.watchdog)
        if self._standing is None:
            self._set_waiting(False)
        try:
            await apply(new_config)
        except Exception as error:
            self._fail(error)
            raise
        self._is_applied = True

    async def _reconfigure(self, reconfigure: Call) -> None:
        connection, count = self._connection, self._reconfig
        self._is_applied = False
        connection.tell(errors=[], error_code=wire.Report.error_code)
        # It may exit before the end, and the active master checks the configuration itself.
        is_passed_on = connection.report.role == wire.DRAINING
        connection.tell(updates=connection.report.updates + is_passed_on)
        await reconfigure()
        if self._is_applied:
            connection.tell(errors=[])
        elif not connection.report.errors:
            connection.add_error("Buildbot has refused the configuration")
        self._report()
        is_news = self._is_applied and not is_passed_on
        connection.tell(reconfig=count, updates=connection.report.updates + is_news)

    async def _set_up_database(self, set_up: Call, *args: Any, **kwargs: Any) -> None:
        connection, db = self._connection, self._master.db
        self._set_waiting(True)
        try:
            await set_up(*args, **kwargs)
        except DatabaseNotReadyError:
            connection.tell(error_code="old-schema")
            connection.add_error("the database's schema is not that of the installed Buildbot")
            raise
        url = db.pool.engine.url
        place = f"{url.get_backend_name()}://{url.host or ''}:{url.port or ''}/{url.database}"
        if connection.orders.database not in ("", place):
            raise ConfigErrors([_OTHER_DATABASE])
        if connection.orders.is_first and await duplicate_masters.are_alive(self._master, self):
            connection.tell(error_code="already-running")
            raise ConfigErrors([f"another site runs on this database as {self.home}"])
        connection.tell(database=place)
        if connection.orders.is_trial:
            if why := await db.pool.do(
                dialects.unfit, db.model.metadata.tables, is_supervised=True
            ):
                raise ConfigErrors([f"Holdfast: {why}"])
            connection.tell(role=wire.STANDBY, is_stopping=True, files=self._loaded.digests)
            connection.flush()
            os._exit(0)

    async def _find_id(self, find: Call, name: str) -> Any:
        db, own = self._master.db, name + self._suffix if name == self.home else name
        return await db.pool.do(stock_row.id_of, db.model.masters, own) or await find(own)

    def _fail(self, error: BaseException) -> None:
        if isinstance(files.first_cause(error), CannotListenError):
            self._connection.tell(error_code="port-in-use")
        self._connection.add_error(files.describe(error))


_FAILED = ("error while parsing config file:", "while starting BuildMaster", "during reconfig:")
"""What Buildbot logs with the error of a start or reconfiguration."""
_HALF_ACTIVE = re.compile(r"WARNING: ClusteredService\((.*)\) is only partially active")
"""What Buildbot logs when a scheduler, change source or ``HoldfastOne`` fails to activate.

The master's start succeeds anyway.
"""
_OTHER_DATABASE = "the running masters use another database; this change needs a stop and a start"


def _requests_of(builds: Iterable[Any]) -> dict[str, str]:
    found = sorted((one.id, build.builder.name) for build in builds for one in build.requests)
    return {str(request): builder for request, builder in found[:REQUESTS_MAX]}


async def _awaited(work: Any) -> None:
    await work
