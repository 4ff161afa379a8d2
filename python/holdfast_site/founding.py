"""``found`` and ``restore``: make a cluster and a database on this machine alone.

The other machines join with ``up``. Until the last step nothing has served, so a second attempt
deletes the first one's data and begins anew.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from . import (
    backup,
    database,
    deploy,
    directory,
    host,
    inner_tls,
    master,
    node,
    patroni,
    programs,
    services,
    tls,
    up,
)
from .directory import Site
from .errors import InTheWay, Mistake
from .settings import NODE_PORT

_UNPACKED = host.STATE / "master.unpacked"
"""The digest of the archive from which ``restore`` has made the site's ``master``."""


def found(path: Path, history: Path | None, copy_options: list[str]) -> None:
    """Founds a site. Without a ``history``, the database stays as it is."""
    site = directory.load(path)
    if site.is_founded:
        raise InTheWay("the site is founded already", "run holdfast-site up")
    _refuse_data()
    if history:
        database.is_sqlite(history)
    master.adapt(site)
    _begin(site, history)
    host.say("Found the cluster")
    node.found(site)
    host.write(site.secrets / "patroni.credential", node.new_credential(site, "patroni", "patroni"))
    _finish(site, node.new_credential(site, "ci", "default"), history, copy_options)


def restore(path: Path, source: Path, *, copies_database: bool) -> None:
    """Brings a site back from a backup. A ``site.conf`` that is there already stays."""
    _refuse_data()
    backup.verify(source)
    _unpack(source, path)
    site = directory.load(path)
    dump = source / backup.DUMP if copies_database else None
    if not (dump or site.settings.database):
        raise Mistake("--no-copy would leave the database empty", "leave it out")
    _begin(site, dump)
    host.say("Restore the cluster")
    node.restore(site, source / backup.CLUSTER)
    for_patroni = node.for_all_nodes(site, site.secret("patroni.credential"))
    host.write(site.secrets / "patroni.credential", for_patroni)
    credential = (source / "site/secrets/ci.credential").read_text()
    _finish(site, node.for_all_nodes(site, credential), dump, [])


def _refuse_data() -> None:
    if up.FOUNDING.exists():
        return
    for path in (node.DATA, database.DATA):
        if host.has_entries(path):
            advice = "use a new machine; to go on with the site that is here, run holdfast-site up"
            raise InTheWay(f"this machine has data in {path}", advice)


def _unpack(source: Path, path: Path) -> None:
    seed = host.read(path / "secrets/seed")
    if seed not in (None, (source / "site/secrets/seed").read_text()):
        raise InTheWay(f"{path} has the secrets of another site", "move that directory away")
    kept = [one for one in ("site.conf", "master") if (path / one).exists()]
    archive = host.digest(source / backup.MASTER)
    if "master" in kept and host.read(_UNPACKED) not in (None, archive):
        raise InTheWay(f"{path / 'master'} is from another backup", "move that directory away")

    def left_out(parent: str, _: list[str]) -> list[str]:
        return kept if Path(parent) == source / "site" else ["ci.credential"]

    shutil.copytree(source / "site", path, ignore=left_out, dirs_exist_ok=True)
    if "master" not in kept:
        aside = path / "master.new"
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir()
        host.run("tar", "-xf", source / backup.MASTER, "--no-same-owner", cwd=aside)
        host.write(_UNPACKED, archive)
        aside.rename(path / "master")


def _begin(site: Site, history: Path | None) -> None:
    """Refuses what it can before the first change, and leaves the machine without data."""
    if not site.has_master:
        raise Mistake(f"{site.name} has no master", f"run this on {site.settings.masters[0]}")
    for name, address in site.settings.machines.items():
        if name != site.name and host.reaches(address, NODE_PORT):
            what = f"a node runs on {name}, so the site exists"
            raise InTheWay(what, "copy the site's directory from there, and run holdfast-site up")
    programs.require_packages(site)
    for name in services.secrets(site).keys() - {"ci.credential", "patroni.credential"}:
        site.secret(name)
    directory.protect_secrets(site)
    if site.settings.certificate:
        site.certificate()
    if site.settings.database and history:
        database.require_empty(site)
    up.perform(list(up.preparation(site)))
    (site.secrets / "ci.credential").unlink(missing_ok=True)
    host.write(up.FOUNDING, "")
    for unit, data in (("patroni", database.DATA), ("holdfast", node.DATA)):
        host.stop(unit)
        host.empty(data)
    inner_tls.remove_files(site)
    services.install_secret("seed", site.secret("seed"), site)


def _finish(site: Site, credential: str, history: Path | None, copy_options: list[str]) -> None:
    for name in services.secrets(site):
        text = credential if name == "ci.credential" else site.secret(name)
        services.install_secret(name, text, site)
    inner_tls.make_files(site)
    host.say("Check the master's configuration")
    deploy.install_files(site)
    if not site.settings.database:
        host.say("Create the database")
        _start_patroni(site)
        database.create(site)
    host.say(f"Copy {history}" if history else "Create or upgrade Buildbot's tables")
    database.fill(site, history, copy_options)
    host.write(site.secrets / "ci.credential", credential)
    up.FOUNDING.unlink()
    up.up(site, up.Options())
    others = " and ".join(name for name in site.settings.machines if name != site.name)
    host.say(f"Before that, copy {site.path} to {others}, and run holdfast-site up there.")


def _start_patroni(site: Site) -> None:
    tls.make_files()
    service = services.patroni(site)
    service.write()
    # A restored cluster has the keys of the lost database, for which Patroni would wait for ever.
    node.ask(site, "lock", "release", "--withheld", "--namespace", "patroni")
    host.run(*patroni.CONTROL, "remove", "buildbot", given="buildbot\nYes I am aware\n")
    service.apply()
