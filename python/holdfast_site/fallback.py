"""Keeps the last source with which a master has become ready, for files that cannot start.

Old files may not fit new packages or a new schema, so they are kept together with a note of both.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from dataclasses import replace

from . import database, host, installation, programs
from .directory import Site
from .errors import Failure

_FOLDER = host.STATE / "fallback"
"""Only root may enter it, because the files have the workers' passwords."""
_INSTALLED = _FOLDER / "installed.tar"
_PROVEN = _FOLDER / "proven.tar"
_PROVEN_WITH = _FOLDER / "proven"
"""Two lines: the digest of those files, and that of the packages and the schema."""


def remember(site: Site) -> None:
    """Copies the source that was just installed. A deploy goes on without the copy."""
    source = site.path / "master"
    _FOLDER.mkdir(mode=0o700, exist_ok=True)
    _INSTALLED.unlink(missing_ok=True)
    if not source.exists():
        return
    try:
        installation.pack(source, list(installation.contents(source)), _INSTALLED)
        host.sync(_INSTALLED)
        why = f"{source} has changed meanwhile" if installation.changes(site) else None
    except Failure as error:
        why = error.what
    if why:
        _INSTALLED.unlink(missing_ok=True)
        host.warn(f"a later deploy cannot go back to these files: {why}")


def confirm(site: Site) -> None:
    """Records that a master has become ready with the installed files."""
    files, surroundings = installation.digest(), _surroundings(site)
    if not _INSTALLED.exists() and _proven_with()[:1] == [files]:
        return
    # Older files are no longer the last that ran, even if these cannot take their place.
    _PROVEN.unlink(missing_ok=True)
    if surroundings is None:
        host.warn("a later deploy cannot go back to these files: the database does not answer")
    elif _INSTALLED.exists():
        host.write(_PROVEN_WITH, f"{files}\n{surroundings}\n")
        _INSTALLED.replace(_PROVEN)


def is_usable(site: Site) -> bool:
    """Whether other files than those installed have run with today's packages and schema."""
    if not _PROVEN.exists():
        return False
    files, surroundings = _proven_with()
    return files != installation.digest() and surroundings == _surroundings(site)


@contextlib.contextmanager
def unpacked(site: Site) -> Iterator[Site]:
    """The site with those files as its source."""
    source = _FOLDER / "master"
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir()
    try:
        host.run("tar", "-xf", _PROVEN, cwd=source)
        yield replace(site, path=_FOLDER)
    finally:
        shutil.rmtree(source)


def _proven_with() -> list[str]:
    return (host.read(_PROVEN_WITH) or "").split()


def _surroundings(site: Site) -> str | None:
    """``None`` if the database does not answer."""
    try:
        schema = database.query(site, "SELECT version_num FROM alembic_version")
    except Failure:
        return None
    return host.digest_of(schema, *programs.installed("buildbot"))
