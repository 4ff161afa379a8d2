"""What a change source watches, as far as its name does not tell.

Buildbot names a poller after its repository, whatever branches it polls. A *scope* says whether
the owner of a claim finds every change that this master's change source would find. In doubt it
does not: a change may then be built twice, as on stock Buildbot.

Masters of different releases compare what :meth:`Scope.published` returns.
"""

from __future__ import annotations

import json
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any, Callable

from buildbot.changes.gitpoller import GitPoller
from buildbot.changes.pb import PBChangeSource

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.definitions import Walk, stock_bases
from holdfast.buildbot.core.notes import note

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterable

Published = dict[str, Any]

HEADS = "refs/heads/"
DECLINED_BYTES_MAX = 100_000
"""The size of the published refs that a function has declined: about 3,000. A forge may have one
for each of 100,000 reviews."""

_SETTINGS = {
    "BitbucketPullrequestPoller": ("branch", "pullrequest_filter"),
    "GerritChangeSourceBase": ("handled_events",),
    "GitHubPullrequestPoller": ("branches", "pullrequest_filter"),
    "P4Source": ("split_file",),
    "PBChangeSource": ("user", "port"),
    "SVNPoller": ("split_file",),
}
"""The attributes that select changes and are missing from the default name. That of an HgPoller
has its branches."""


class Scope:
    """The scope of one change source, which follows its reconfigurations until :meth:`remove`."""

    def __init__(self, service: Any) -> None:
        self.service = service
        self.rivals: list[Published] = []
        """The scopes of the owners of earlier claims on this source."""
        self._patches = Patches()

    def published(self) -> Published:
        """Describes the scope to other masters, as JSON."""
        raise NotImplementedError

    def is_within(self, other: Published) -> bool:
        """Whether a source with the other scope finds all changes of this one."""
        return other == self.published()

    def remove(self) -> None:
        """Restores the change source."""
        self._patches.undo()


class SettingsScope(Scope):
    """Compares attributes, and functions by their code."""

    def __init__(self, service: Any, names: Iterable[str]) -> None:
        super().__init__(service)
        self._names = names
        self._values: list[Any] = []
        self._digest = ""
        self.digest()

    def digest(self) -> str:
        """Returns a hash of the settings."""
        service = self.service
        found = {name: getattr(service, name, None) for name in self._names}
        if isinstance(service, PBChangeSource) and service.port is None:
            found["port"] = service.master.config.protocols.get("pb", {}).get("port")
        values = [set(one) if isinstance(one, (list, tuple)) else one for one in found.values()]
        # Only once for each configuration, because a function may change its variables.
        if values != self._values:
            self._values = values
            try:
                self._digest = Walk().digest(values)
            except Exception as error:
                # The walk meets the site's own objects.
                note(f"{service.name!r}: its settings cannot be compared: {error!r}")
                self._digest = ""
        return self._digest

    def published(self) -> Published:
        """See :meth:`Scope.published`."""
        return {"settings": self.digest()}


class GitScope(Scope):
    """Compares the refs of GitPollers.

    A function is published as the refs that it has declined. So two equal functions agree even
    about a branch that only one master has seen.
    """

    def __init__(self, service: Any) -> None:
        super().__init__(service)
        self.refs: set[str] | None = None
        """The refs of the latest poll; None before the first one."""
        self.seeds: set[str] = set()
        """The branches whose ancestors the poller has read."""
        self._branches: Any = None
        self._earlier_refs: set[str] = set()
        self._listed: list[str] = []
        self._declined: list[str] = []
        self._verdicts: dict[str, bool] = {}
        self._patches.wrap(service, adapter.pollers.GIT_LIST, self._list)
        self._patches.wrap(service, adapter.pollers.GIT_REFS, self._resolve)

    def published(self) -> Published:
        """See :meth:`Scope.published`."""
        branches, patterns = self._configured(), self._patterns()
        if branches is True:
            patterns.append("HEAD")
        elif not branches:
            patterns += sorted(self.refs or ())
        return {"refs": patterns, "declined": self._declined}

    def is_within(self, other: Published) -> bool:
        """See :meth:`Scope.is_within`."""
        if not all(_matches(one, other.get("refs", ())) for one in self._patterns()):
            return False
        # The site's function is asked once for each ref, because it may be slow.
        known = self._verdicts
        self._verdicts = {
            ref: known[ref] if ref in known else self._selects(ref) for ref in other["declined"]
        }
        return not any(self._verdicts.values())

    def polls(self, branch: str) -> bool:
        """Whether a key of ``lastRev`` is this poller's, even if the branch is deleted."""
        ref = ref_of(branch)
        return ref in self._earlier_refs or ref in (self.refs or ()) or self._selects(ref)

    def _configured(self) -> Any:
        """Returns ``branches``, and forgets what another configuration has found."""
        branches = self.service.branches
        if branches != self._branches:
            self._branches, self.refs = branches, None
            self._earlier_refs, self._declined, self._verdicts = set(), [], {}
        return branches

    def _patterns(self) -> list[str]:
        branches = self._configured()
        if callable(branches):
            return ["refs/*"]
        if branches is True:
            return [f"{HEADS}*"]
        return [HEADS + one for one in branches] if branches else ["HEAD"]

    def _selects(self, ref: str) -> bool:
        branches = self._configured()
        if not callable(branches):
            return _matches(ref, self._patterns())
        try:
            return bool(branches(ref))
        except Exception:
            # This master then polls, and Buildbot logs the error.
            return True

    async def _list(self, list_: Callable[[], Awaitable[list[str]]]) -> list[str]:
        self._listed = await list_()
        return self._listed

    async def _resolve(self, resolve: Callable[[], Any]) -> tuple[list[str], bool]:
        branches = self._configured()
        refs, is_trimmed = await resolve()
        listed, self._listed = self._listed, []
        is_current = branches == self._configured()
        self._earlier_refs, self.refs = self.refs or set(), set(refs)
        if callable(branches) and is_current:
            self._declined = _first(set(listed) - self.refs)
        if any(_has_all(rival, self.refs) for rival in self.rivals):
            # The settings differ, but select nothing more now. A later poll reads the progress.
            self.service.lastRev = None
            return [], is_trimmed
        return refs, is_trimmed


def scope_of(service: Any) -> Scope | None:
    """Returns the scope of a change source, or None if only its name identifies it."""
    if isinstance(service, GitPoller):
        return GitScope(service)
    for name in stock_bases(type(service), _SETTINGS):
        return SettingsScope(service, _SETTINGS[name])
    return None


def ref_of(branch: str) -> str:
    """Returns the ref of a key in ``lastRev``. With a list of branches, keys are short."""
    return branch if branch == "HEAD" or branch.startswith("refs/") else HEADS + branch


def _matches(ref: str, patterns: Iterable[str]) -> bool:
    return any(ref == pattern or fnmatchcase(ref, pattern) for pattern in patterns)


def _has_all(scope: Published, refs: set[str]) -> bool:
    is_matched = all(_matches(ref, scope.get("refs", ())) for ref in refs)
    return is_matched and refs.isdisjoint(scope.get("declined", ()))


def _first(refs: set[str]) -> list[str]:
    """Returns the refs that fit :data:`DECLINED_BYTES_MAX`: branches, tags, and then others."""
    kept, size = [], 0
    for ref in sorted(refs, key=lambda x: (not x.startswith(HEADS), "refs/tags/" not in x, x)):
        size += len(json.dumps(ref))
        if size > DECLINED_BYTES_MAX:
            break
        kept.append(ref)
    return kept
