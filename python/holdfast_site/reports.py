"""What each machine tells the others.

Only a machine itself can see its units, its proxy's processes and its backups. So each one answers
a connection to its port 8007 with a report. It reads nothing from the connection.
"""

from __future__ import annotations

import contextlib
import json
import socket
from dataclasses import dataclass, field

from .settings import REPORT_PORT


@dataclass(frozen=True)
class Report:
    """What a machine says of itself. Times are Unix seconds.

    A new field needs a default, because machines are upgraded one by one.
    """

    settings: str
    """A digest."""
    is_unfinished: bool
    units_down: list[str]
    has_address: bool
    reached_masters: list[str]
    open_masters: list[str]
    """Those whose port for workers answers this machine's proxy."""
    stranded_workers: bool
    certificate_end: int | None
    backup_at: int | None
    disk_free: float
    has_new_program: bool = False
    """Whether the package was upgraded after the last ``up``."""
    master_name: str = ""
    """In the cluster."""
    deployed: list[str] = field(default_factory=list)
    """The ``marks`` of its last deploy."""
    runs_old_files: bool = False
    deploy_waits: str = ""
    """Why that deploy has not ended."""
    deploy_help: str = ""
    requires_tls: bool = False
    """For the database. Only 0.13.0 reads it, and then requires TLS too."""
    inner_certificate: str = ""
    """A digest. It and the next field are explained in :mod:`.inner_tls`."""
    has_plain_proxy: bool = False


def of(address: str) -> Report | None:
    """A machine's report, or ``None`` without an answer."""
    with contextlib.suppress(OSError), socket.create_connection((address, REPORT_PORT), 5) as wire:
        wire.settimeout(30)
        return parse(wire.makefile(errors="replace").read())
    return None


def parse(text: str) -> Report | None:
    """Another release may report more, or less."""
    with contextlib.suppress(ValueError, TypeError):
        fields = dict(json.loads(text))
        return Report(
            **{name: fields[name] for name in fields.keys() & Report.__dataclass_fields__}
        )
    return None
