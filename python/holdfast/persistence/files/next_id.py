"""The ids that a directory issues.

The file ``next-id`` contains the first id that was not issued yet. A process leases a block of ids
under the directory's lock, and syncs the file before it uses one of them. The clock protects
against a restored older copy of the directory and against a lost file. No block begins below a
floor that rises with wall-clock time, much faster than ids are issued. So all ids issued since the
copy was made are below that floor.
"""

from __future__ import annotations

import re
import zlib

from holdfast._engine import clock
from holdfast.persistence import ids
from holdfast.persistence.errors import DamagedObject
from holdfast.persistence.files.directory import Locked

_FILE = "next-id"
_IDS_PER_SECOND = 2_000_000
"""How fast the floor for new blocks rises: faster than a directory can issue ids, but slowly enough
that the ids last until the year 2112."""
_FORM = re.compile(rb"(holdfast-ids 1\nnext ([0-9]{1,20})\n)crc32 ([0-9a-f]{8})\n")


def lease(directory: Locked, count: int, unix_seconds: int | None = None) -> range:
    """Issues this many ids.

    Raises:
        DamagedObject: The file is damaged, or no ids are left.
    """
    now = int(clock.unix()) if unix_seconds is None else unix_seconds
    first = max(upcoming(directory), ids.LOWEST + now * _IDS_PER_SECOND)
    end = first + count
    if end > ids.HIGHEST + 1:
        how = f"{count} ids from {first} on would exceed the highest id, {ids.HIGHEST}"
        raise DamagedObject(directory.path_of(_FILE), how)
    body = b"holdfast-ids 1\nnext %d\n" % end
    directory.replace_file(_FILE, body + b"crc32 %08x\n" % zlib.crc32(body))
    return range(first, end)


def upcoming(directory: Locked) -> int:
    """Returns the first id that was not issued yet.

    Raises:
        DamagedObject: The file is damaged.
    """
    data = directory.file(_FILE)
    if data is None:
        present = directory.ids()
        return present[-1] + 1 if present else ids.LOWEST
    form = _FORM.fullmatch(data)
    if form is None or b"%08x" % zlib.crc32(form[1]) != form[3]:
        how = (
            "it does not contain the next id; if you delete it, new ids begin above those of all "
            "objects and above the line that the clock sets"
        )
        raise DamagedObject(directory.path_of(_FILE), how)
    return int(form[2])
