"""Connects a Buildbot master to its supervisor: its configuration, its role and its reports."""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Callable

from buildbot.config import ConfigErrors
from buildbot.config.master import MasterConfig
from buildbot.db.exceptions import DatabaseNotReadyError
from buildbot.master import BuildMaster
from twisted import logger
from twisted.application import app
from twisted.application.service import IServiceCollection
from twisted.internet.error import CannotListenError
from twisted.scripts import twistd

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.parts import Use
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.core.loops import Loop, spawn
from holdfast.buildbot.locks.service import LockService
from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.shared.standby import web
from holdfast.buildbot.shared.standby.builds import running_builds
from holdfast.buildbot.supervised import configuration, files, logs
from holdfast.buildbot.supervised.ports import Ports
from holdfast.buildbot.supervisor import directory, wire

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast.buildbot.core.cluster import ClusterSettings
    from holdfast.buildbot.core.supervision import Standing
    from holdfast.buildbot.supervised.connection import Connection

Call = Callable[..., Any]

SLOT_MARK = "#twin-"
"""Separates Buildbot's name for the master from its slot."""
BUILDS_SHOWN_MAX = 10
TURN_S = 60.0
"""How long a master waits while another one runs ``master.cfg``, in seconds."""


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
    logs.route(application, twin.is_main, twin.see)
    patches.set(app, adapter.supervised.GET_APPLICATION, lambda *_: application)
    twistd.run()  # type: ignore[no-untyped-call]


class Supervised:
    """This master. See :class:`..core.supervision.Supervision`."""

    def __init__(self, master: BuildMaster, connection: Connection, patches: Patches) -> None:
        orders, reactor = connection.orders, master.reactor
        self.epoch = f"{orders.run}-{orders.nth}"
        self.home: str = master.name
        self.instance_file = str((directory.HOME / f"instance-{orders.slot}").absolute())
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
        """The order's count that the last reconfiguration was started for."""
        self._is_applied = False
        self._loop = Loop(reactor, "following the supervisor", self._round, wire.REPORT_S)
        patches.wrap(MasterConfig, adapter.supervised.LOAD_DICT, self._load_dict)
        patches.wrap(master.config_loader, adapter.master.LOAD, self._load)
        patches.wrap(master, adapter.master.APPLY, self._apply)
        patches.wrap(master, adapter.supervised.RECONFIGURE, self._reconfigure)
        patches.wrap(master.db, adapter.supervised.SET_UP_DATABASE, self._set_up_database)
        patches.wrap(master.db.masters, adapter.supervised.FIND_MASTER_ID, self._find_id)
        connection.attach(
            on_orders=lambda: reactor.callFromThread(self._loop.wake),
            is_hung=lambda: self._standing is not None and self._layout.is_hung(),
        )
        self._loop.start()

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

    def is_twin(self, name: str) -> bool:
        """See :class:`..core.supervision.Supervision`."""
        return name == self.home or SLOT_MARK in name

    def follow(self, standing: Standing) -> None:
        """See :class:`..core.supervision.Supervision`."""
        self._standing = standing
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
        """Whether this master's lines belong into the site's log."""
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
        elif self._standing is None:
            self._connection.tell(last_line=logger.formatEvent(event)[:200])

    async def _round(self) -> None:
        master, orders = self._master, self._connection.orders
        if self._standing is None or self._standing.is_stopping:
            return
        self._report()
        if orders.endpoint != self._endpoint and not master.initLock.locked:
            async with master.initLock:
                self._endpoint = orders.endpoint
                await self._layout.reconfigure(plugins_in(master.config)[0].settings())
                LockService.follow_settings(master)
        if orders.reconfig > self._reconfig:
            self._reconfig = orders.reconfig
            spawn(_awaited(master.reconfig()), "reconfiguring")

    def _report(self) -> None:
        standing, layout = self._standing, self._layout
        assert standing is not None, "only a configured master reports"
        builds = [one for one in running_builds(self._master) if one.number is not None]
        self._connection.tell(
            role=standing.role,
            is_ready=standing.is_ready,
            is_stopping=standing.is_leaving,
            has_rival=standing.has_rival,
            builds=[f"{one.builder.name} #{one.number}" for one in builds[:BUILDS_SHOWN_MAX]],
            build_count=len(running_builds(self._master)),
            ports=self._ports.in_use(),
            has_lease=layout.has_lease,
            warnings=standing.warnings,
            files={**self._loaded.digests, wire.CONFIGURATION: standing.configuration or ""},
            last_line="",
        )

    def _load(self, load: Call) -> Any:
        """Runs in a thread."""
        try:
            with _turn():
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

    def _load_dict(self, load: Call, config_dict: dict[str, Any], filename: str) -> Any:
        return load(configuration.with_plugin(config_dict, self), filename)

    async def _apply(self, apply: Call, new_config: Any) -> None:
        plugin: Any = plugins_in(new_config)[0]
        self._layout = self._layout or plugin.layout
        self._connection.tell(needs_node=plugin.settings().is_embedded)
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
        await reconfigure()
        if self._is_applied:
            connection.tell(errors=[])
        elif not connection.report.errors:
            connection.add_error("Buildbot has refused the configuration")
        self._report()
        connection.tell(reconfig=count, updates=connection.report.updates + self._is_applied)

    async def _set_up_database(self, set_up: Call, *args: Any, **kwargs: Any) -> None:
        connection, db = self._connection, self._master.db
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
        connection.tell(database=place)
        if connection.orders.is_trial:
            if why := await db.pool.do(
                dialects.unfit, db.model.metadata.tables, is_supervised=True
            ):
                raise ConfigErrors([f"Holdfast: {why}"])
            connection.tell(role=wire.STANDBY, is_stopping=True, files=self._loaded.digests)
            connection.flush()
            os._exit(0)

    def _find_id(self, find: Call, name: str) -> Any:
        return find(name + self._suffix if name == self.home else name)

    def _fail(self, error: BaseException) -> None:
        while hasattr(error, "subFailure"):
            error = error.subFailure.value
        if isinstance(error, CannotListenError):
            self._connection.tell(error_code="port-in-use")
        self._connection.add_error(files.describe(error))


_FAILED = ("error while parsing config file:", "while starting BuildMaster", "during reconfig:")
"""What Buildbot logs with the error of a start or reconfiguration."""
_OTHER_DATABASE = "the running masters use another database; this change needs a stop and a start"


async def _awaited(work: Any) -> None:
    await work


@contextlib.contextmanager
def _turn() -> Iterator[None]:
    """``master.cfg`` may write files, so one master runs it at a time."""
    with directory.LOAD_LOCK.open("ab") as lock:
        for _ in range(round(TURN_S / 0.05)):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            time.sleep(0.05)
        try:
            yield
        finally:
            # A process that the file has forked shares the lock.
            fcntl.flock(lock, fcntl.LOCK_UN)
