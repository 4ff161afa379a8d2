"""What two masters in one directory must share: the ports, the logs and the configuration."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, BinaryIO

from holdfast.buildbot.adapter.parts import Part, Use

if TYPE_CHECKING:
    import socket

_TCP = Part("twisted.internet.tcp:Port")
_UNIX = Part("twisted.internet.unix:Port")
_LOG = Part("twisted.python.logfile:BaseLogFile")

GET_APPLICATION = Part("twisted.application.app").hook(
    Use.SUPERVISED, "getApplication(config, passphrase)"
)
"""``buildbot.tac`` has run already, because it may prepare the import of Buildbot."""
LOAD_DICT = Part("buildbot.config.master:MasterConfig").hook(
    Use.SUPERVISED, "loadFromDict(config_dict, filename)"
)
"""Adds the plugin to a configuration that does not name it."""
SET_UP_DATABASE = Part("buildbot.db.connector:DBConnector").hook(
    Use.SUPERVISED, "setup(check_version, verbose)"
)
"""Buildbot only logs that the schema is old. A trial ends here."""
FIND_MASTER_ID = Part("buildbot.db.masters:MastersConnectorComponent").hook(
    Use.SUPERVISED, "findMasterId(name)"
)
"""Twins have different names only in the database.

Latent instances keep the names that stock Buildbot gives them.
"""
LISTEN_TCP = _TCP.hook(Use.SUPERVISED, "startListening()")
"""The socket comes from the supervisor. TLS wraps the factory, so it passes here too."""
LISTEN_UNIX = _UNIX.hook(Use.SUPERVISED, "startListening()")
"""A Unix socket comes from the supervisor too."""
CLOSE_UNIX = _UNIX.hook(Use.SUPERVISED, "connectionLost(reason)")
"""Twisted would delete the socket's file."""
KEEP_ALIVE = Part("twisted.web.http:HTTPChannel").hook(
    Use.SUPERVISED, "checkPersistence(request, version)"
)
"""A proxy would go on sending requests to a draining master."""
OPEN_LOG = _LOG.hook(Use.SUPERVISED, "_openFile()")
"""Twisted would truncate a log that another master has just created."""
WRITE_LOG = _LOG.hook(Use.SUPERVISED, "write(data)")
"""Twisted assumes that no other process appends to a log, or rotates it."""


@_TCP.uses(Use.SUPERVISED, "_preexistingSocket")
def has_socket(port: Any) -> bool:
    """Whether a port that does not listen yet has inherited its socket, as from systemd."""
    return port._preexistingSocket is not None


@_TCP.sets(Use.SUPERVISED, "_preexistingSocket _shouldShutdown")
def give_socket(port: Any, lent: socket.socket) -> None:
    """Makes a port listen on this socket, and leave it open for other processes when it closes."""
    port._preexistingSocket, port._shouldShutdown = lent, False


def path_of(port: Any) -> str | bytes:
    """Returns the path of a Unix port. Older releases of Twisted have it as ``port``."""
    path: str | bytes = vars(port).get("_bindPath", port.port)
    return path


@_LOG.uses(Use.SUPERVISED, "_file")
def file_of(log: Any) -> BinaryIO:
    """Returns the open file of a log."""
    file: BinaryIO = log._file
    return file


@_LOG.sets(Use.SUPERVISED, "_file closed")
def give_file(log: Any, file: BinaryIO) -> None:
    """Makes a log write to an open file."""
    log._file, log.closed = file, False
