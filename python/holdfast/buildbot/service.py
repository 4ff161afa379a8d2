"""The plugin: ``c['services'] = [util.Holdfast('ci-1:7480,ci-2:7480,ci-3:7480', standby=True)]``.

This module checks the settings and starts the layout that they select: :mod:`.separate` for a
database on each master, :mod:`.shared` for one database.
"""

from __future__ import annotations

import functools
import os
from collections import Counter
from collections.abc import Collection
from typing import TYPE_CHECKING, Any, Callable, ClassVar, Literal

from buildbot import config
from buildbot.process.buildstep import BuildStep
from buildbot.util import ComparableMixin
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from holdfast._engine.credential import NOT_A_PATH, hide_tokens, is_secret
from holdfast._engine.endpoint import split
from holdfast.buildbot import adapter, early
from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.parts import Use
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core import versions
from holdfast.buildbot.core.cluster import Plugin
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.notes import note_failure
from holdfast.buildbot.core.stopping import keep_states_in_order
from holdfast.buildbot.polling.pollers import can_catch_up
from holdfast.buildbot.separate.checkpoints.settings import check_change, choose, conflicts
from holdfast.buildbot.separate.layout import Separate
from holdfast.buildbot.shared import pitfalls

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.layout import Shared

NAME_BYTES_MAX = 1024
LEASE_MIN_S = 0.5
LEASE_MAX_S = 86_400.0
GRACE_MAX_S = 86_400
_NO_SHARE = """say what the masters share, with one of these arguments:
    share={}: one master at a time polls these change sources, and builds what it finds
    share=[]: each master polls and builds for itself
    standby=True: one master does all the work, and another one takes it over"""
_NO_SOURCE = "share names {!r}, which is not in c['change_source']; it can name {}"
_CANNOT_SHARE = (
    "share names {!r}, which cannot catch up on what it misses during a handover; "
    "remove it from share, or give a GerritChangeSource an http_url"
)


class Holdfast(BuildbotService, Plugin):
    """Lets Buildbot masters fail over to each other, through a cluster.

    Args:
        endpoints: nodes of the cluster, as ``'host:port,host:port'`` or a list. One reachable node
            is enough. None: use ``HOLDFAST_ENDPOINTS``, or else the credential file.
        credential: the path of the credential file for a secured cluster, relative to the master's
            directory. None: use ``HOLDFAST_CREDENTIAL``, or else plain text.
        namespace: masters that share change sources use the same namespace. None: the credential's
            namespace if it has only one, or else ``default``.
        master_name: the master's unique name in the cluster. None: Buildbot's name for the master,
            which is its host and directory.
        lease: how long a silent master stays active, and keeps its schedulers and change sources,
            in seconds: 0.5 to 86,400.
        watchdog: the master ends its lease when its reactor has not responded for this many
            seconds; with a database for each master, also when its database has not. 0: never.
            ``holdfast-buildbot`` kills the master instead. With that command or with
            ``standby=True``, the default is 1,800.
        poll_limit: a change source moves to another master when a poll has run for this many
            seconds; allow for a first clone. None: it is reported after 600 seconds. With
            separate databases and no standby, it then also moves if another master waits for it.
        database: ``'separate'`` if each master has its own database; the masters then share the
            change sources in ``share``. ``'shared'`` if all use one database; schedulers and builds
            then fail over, too.
        share: the names of the change sources that the masters have in common, whose schedulers and
            builders must be copies too. Any other source runs as without the plugin. Required with
            separate databases and no standby, where it may be empty, and refused otherwise.
        build_grace: how long a silent master keeps its locks, and on a shared database its builds,
            after its lease has ended, in seconds: 0 to 86,400. None: 120. With a standby: the
            longest wait for the commands of a dead master.
        resume: the names of the builders whose builds, after their master has died, stopped or lost
            the worker, skip the steps that had succeeded or warned. Only on a shared database.
        repeatable: the names or classes of steps that give the same result when they run again
            after an interruption. A class includes its subclasses. Most plain shell steps,
            checkouts, transfers and tests need no entry.
        silence: the warnings of ``buildbot checkconfig`` to hide, each as ``'KIND'`` or
            ``'KIND:NAME'``.
        standby: of the masters with this setting, one is active, and the others wait to take over.
            A change needs a restart. With ``database='separate'``, each master needs SQLite, the
            unfinished work moves through the cluster, and a reconfiguration can change only
            ``everywhere``, ``preferred`` and ``silence``.
        everywhere: the names of the services that also run on a standby. It also takes schedulers,
            change sources and reporters that have their own ``startService``.
        preferred: with ``standby=True`` and a database for each master, the name of the master that
            gets the role back when no build runs, if it has the same configuration as the active
            master. None: the site's first master, while it has its original database. False: no
            master.
    """

    name = "Holdfast"
    compare_attrs: ClassVar[Sequence[str]] = ("name", *adapter.services.ARGUMENTS)
    layout: Separate | Shared | None = None

    def checkConfig(  # noqa: N802
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        credential: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        master_name: str | None = None,
        lease: float = 10.0,
        watchdog: float = 60.0,
        poll_limit: float | None = None,
        database: str = "separate",
        share: Sequence[str] | None = None,
        build_grace: float | None = None,
        resume: Sequence[str] = (),
        repeatable: Sequence[str | type] = (),
        silence: Sequence[str] = (),
        standby: bool = False,
        everywhere: Sequence[str] = (),
        preferred: str | Literal[False] | None = None,
    ) -> None:
        """Checks the arguments without connecting."""
        super().checkConfig()
        _check_endpoints(endpoints)
        if credential is not None and (
            not isinstance(credential, (str, os.PathLike)) or is_secret(os.fspath(credential))
        ):
            config.error(f"Holdfast: {NOT_A_PATH}")
        if not _is_within(lease, LEASE_MIN_S, LEASE_MAX_S):
            config.error(
                f"Holdfast: lease must be {LEASE_MIN_S} to {LEASE_MAX_S} s, {_given(lease)}"
            )
        if not (isinstance(watchdog, (int, float)) and watchdog >= 0):
            config.error(f"Holdfast: watchdog must be 0 or more seconds, {_given(watchdog)}")
        for setting, name in (("namespace", namespace), ("master_name", master_name)):
            _check_name(setting, name)
        if poll_limit is not None and not _is_within(poll_limit, 0.001, 1e9):
            config.error(f"Holdfast: poll_limit must be None or seconds above 0, is {poll_limit!r}")
        _check_layout(database, build_grace)
        _check_standby(database, standby, preferred)
        self.preferred = preferred
        self.is_shared = database == "shared"
        self._has_share = share is not None
        self.share = frozenset(map(without_logins, _listed("share", share)))
        self.resumed_builders = _listed("resume", resume)
        self.repeatable = _listed("repeatable", repeatable, "names or step classes", _names_steps)
        self.everywhere = _listed("everywhere", everywhere)
        self._silenced = _listed("silence", silence)

    def check_site(self, site: Any, filename: str) -> None:
        """Checks ``resume`` and ``silence`` against a configuration, and warns of its pitfalls."""
        # A web master has the same line, and no builders.
        known = {builder.name for builder in site.builders} or self.resumed_builders
        for name in sorted(self.resumed_builders - known):
            config.error(f"Holdfast: resume names {name!r}, which is not in c['builders']")
        for entry in sorted(self._silenced):
            if entry.partition(":")[0] not in pitfalls.PITFALLS:
                kinds = ", ".join(pitfalls.PITFALLS)
                config.error(f"Holdfast: silence has {entry!r}; the kinds of warnings are {kinds}")
        if self.supervision is not None:
            # Twins share their files, and the other pitfalls need several active masters.
            return
        if self.is_shared:
            pitfalls.warn(site, filename, self._silenced, has_standby=self.settings().standby)
            return
        if self.resumed_builders:
            config.error("Holdfast: resume needs database='shared'; remove it, or share a database")
        for conflict in conflicts(site) if self.settings().standby else ():
            config.error(f"Holdfast: {conflict}")

    def check_sources(self, sources: Sequence[Any]) -> None:
        """Checks the change sources of a configuration, and Buildbot itself."""
        versions.warn_if_untested()
        use = Use.SHARED if self.is_shared else Use.SEPARATE
        if self.settings().standby:
            use |= Use.STANDBY if self.is_shared else Use.STANDBY | Use.SHARED | Use.CHECKPOINTS
        lack = guards.complaint(use, sources)
        if lack is not None:
            config.error(f"Holdfast: {lack}")
        for complaint in self._check_share(sources):
            config.error(f"Holdfast: {complaint}")
        for source in sources:
            size = len(source.name.encode())
            if size > NAME_BYTES_MAX:
                config.error(
                    f"Holdfast: the name of a change source has {size:,} bytes; the limit is "
                    f"{NAME_BYTES_MAX:,}: {without_logins(source.name)[:60]!r}…"
                )

    def _check_share(self, sources: Sequence[Any]) -> Iterator[str]:
        has_standby = self.settings().standby
        names = [without_logins(one.name) for one in sources]
        sharable = sorted({name for name, one in zip(names, sources) if can_catch_up(one)})
        if self.is_shared or has_standby:
            if self._has_share:
                yield "share is for a database for each master and no standby; remove it"
        elif not self._has_share:
            yield _NO_SHARE.format(sharable or ["NAME"])
        else:
            for name in sorted(self.share.difference(sharable)):
                yield (_CANNOT_SHARE if name in names else _NO_SOURCE).format(name, sharable)
        # Buildbot itself refuses equal names.
        spellings = Counter(map(without_logins, {one.name for one in sources}))
        for name in sorted(name for name in spellings if spellings[name] > 1):
            if not self.is_shared and (has_standby or name in self.share):
                yield f"two change sources have the name {name!r} but for a login; rename one"

    def reconfigService(self, *args: Any, **kwargs: Any) -> defer.Deferred[None]:  # noqa: N802
        """Applies new settings. Only the shared layout can change settings while running."""
        adapter.services.set_arguments(self, args, kwargs)
        if self.layout is not None and not isinstance(self.layout, Separate):
            return defer.Deferred.fromCoroutine(self.layout.reconfigure(self.settings()))
        return defer.succeed(None)

    def canReconfigWithSibling(self, sibling: Any) -> bool:  # noqa: N802
        """Returns whether the layout can continue. If not, Buildbot replaces the service."""
        return (
            bool(super().canReconfigWithSibling(sibling))
            and self.layout is not None
            and (
                (self.is_shared and sibling.is_shared)
                or (isinstance(self.layout, Separate) and self.layout.has_role)
                or ComparableMixin.isEquivalent(sibling, self)
            )
        )

    def startService(self) -> defer.Deferred[None]:  # noqa: N802
        """Starts the plugin. Waits up to 4 seconds for the cluster."""
        return defer.Deferred.fromCoroutine(self._start())

    def stopService(self) -> defer.Deferred[None]:  # noqa: N802
        """Stops the plugin after the change sources, and releases them."""
        return defer.Deferred.fromCoroutine(self._stop())

    def owned(self) -> set[str]:
        """The names of the change sources that this master owns now."""
        return set() if self.layout is None else self.layout.owned()

    def claim(self, source: str, masterid: int) -> defer.Deferred[None]:
        """See :class:`.connectors.Claims`. Only with a database for each master."""
        return self._separate().claim(source, masterid)

    def release(self, source: str) -> defer.Deferred[None]:
        """See :class:`.connectors.Claims`. Only with a database for each master."""
        return self._separate().release(source)

    async def start_layout(self, master: BuildMaster) -> None:
        """Starts the layout if it is not running. The shared layout starts before this service."""
        if self.layout is not None:
            return
        if self.is_shared:
            # Imported only here: it needs a newer SQLAlchemy than the other layout.
            from holdfast.buildbot.shared.layout import Shared

            # Kept only if it starts, so that the next reconfiguration tries again.
            shared = Shared(master, self.settings())
            await shared.start()
            self.layout = shared
        else:
            self.layout = await choose(master, self.settings())
            self._patches.wrap(master.config_loader, adapter.master.LOAD, self._load)
            await self.layout.start()

    def _load(self, load: Callable[[], Any]) -> Any:
        """Loads and checks a configuration.

        An error ends a reconfiguration before it changes anything.
        """
        new_config = load()
        check_change(self.settings(), new_config, has_role=self._separate().has_role)
        return new_config

    def _separate(self) -> Separate:
        if not isinstance(self.layout, Separate):
            raise RuntimeError("the plug-in does not run with database='separate'")
        return self.layout

    @functools.cached_property
    def _patches(self) -> Patches:
        return Patches()

    async def _start(self) -> None:
        await super().startService()
        keep_states_in_order(self.master.data.updates, self._patches)
        await self.start_layout(self.master)

    async def _stop(self) -> None:
        try:
            if self.layout is not None:
                await self.layout.stop()
        except Exception as error:
            # An error here would keep Buildbot from stopping.
            note_failure(defer.fail(error), "leaving the cluster")
        self._patches.undo()
        await super().stopService()


def _check_endpoints(endpoints: Any) -> None:
    nodes = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    if nodes is None:
        return
    if not _is_list_of(nodes, lambda node: isinstance(node, str)):
        config.error("Holdfast: endpoints must be 'host:port,host:port' or a list of 'host:port'")
        return
    if not nodes:
        config.error("Holdfast: endpoints is empty; name a node as 'host:port'")
    for node in map(hide_tokens, nodes):
        try:
            split(node.strip())
        except ValueError:
            config.error(f"Holdfast: endpoint {node.strip()!r} is not 'host:port'")


def _check_name(setting: str, name: Any) -> None:
    if name is not None and not isinstance(name, str):
        config.error(f"Holdfast: {setting} must be a string, is {name!r:.80}")
    elif name is not None and not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        config.error(f"Holdfast: {setting} must have 1 to {NAME_BYTES_MAX} bytes: {name!r}")


def _check_layout(database: Any, build_grace: Any) -> None:
    if database not in ("separate", "shared"):
        config.error(f"Holdfast: database must be 'separate' or 'shared', is {_shown(database)}")
    elif build_grace is not None and not _is_within(build_grace, 0, GRACE_MAX_S):
        config.error(f"Holdfast: build_grace must be 0 to {GRACE_MAX_S:,} s, {_given(build_grace)}")


def _listed(
    setting: str,
    entries: Any,
    form: str = "names",
    fits: Callable[[Any], bool] = lambda entry: isinstance(entry, str),
) -> frozenset[Any]:
    if _is_list_of(entries, fits):
        return frozenset(entries)
    if entries is not None:
        config.error(
            f"Holdfast: {setting} must be a list of {form}, is {without_logins(repr(entries)):.80}"
        )
    return frozenset()


def _is_list_of(entries: Any, fits: Callable[[Any], bool]) -> bool:
    is_list = isinstance(entries, Collection) and not isinstance(entries, str)
    return is_list and all(map(fits, entries))


def _names_steps(entry: Any) -> bool:
    return isinstance(entry, str) or (isinstance(entry, type) and issubclass(entry, BuildStep))


def _check_standby(database: Any, standby: Any, preferred: Any) -> None:
    if not isinstance(standby, bool):
        config.error(f"Holdfast: standby must be True or False, is {standby!r}")
    elif preferred is not None and database == "shared":
        config.error("Holdfast: preferred is for standby=True with a database for each master")
    elif preferred is not False:
        _check_name("preferred", preferred)


def _shown(database: Any) -> str:
    """Returns the argument ``database`` for a message.

    Hides a URL, which may contain a password.
    """
    return "a URL, which belongs into c['db']" if "://" in str(database) else repr(database)


def _given(seconds: Any) -> str:
    form = "" if isinstance(seconds, (int, float)) else "; write a number without quotes or a unit"
    return f"is {seconds!r:.80}{form}"


def _is_within(seconds: Any, least: float, most: float) -> bool:
    is_number = isinstance(seconds, (int, float)) and not isinstance(seconds, bool)
    return is_number and least <= seconds <= most


early.wrap(Holdfast)
