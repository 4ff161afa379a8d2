"""The only code that patches Buildbot, Twisted or SQLAlchemy, or uses their private names.

A later release may change these without notice. So each is declared once (:mod:`.parts`), in the
file of its subject, and :mod:`.guards` checks the declarations when a configuration is loaded.

The rest of the plugin calls the functions of these files, and attaches to their hooks::

    patches.wrap(build, adapter.builds.STOP, wrapper)

The adapter holds none of the plugin's logic, and imports no other part of the plugin.
"""

from holdfast.buildbot.adapter import (
    activity,
    builds,
    checkpoints,
    connection,
    database,
    distributor,
    gate,
    locks,
    master,
    messages,
    pollers,
    ports,
    rest,
    schedulers,
    services,
    supervised,
    workers,
)

__all__ = [
    "activity",
    "builds",
    "checkpoints",
    "connection",
    "database",
    "distributor",
    "gate",
    "locks",
    "master",
    "messages",
    "pollers",
    "ports",
    "rest",
    "schedulers",
    "services",
    "supervised",
    "workers",
]
