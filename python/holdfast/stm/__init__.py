"""Variables that programs share through a cluster, with the calls of ``Axon.STM``.

A :class:`Store` reads variables as local copies. A program changes its copies and commits them. The
commit fails if another program has changed the variables since they were read::

    from holdfast.stm import Store

    store = Store("127.0.0.1:7480,127.0.0.1:7490")
    counter = store.usevar("counter")
    counter.set((counter.value or 0) + 1)
    counter.commit()

:meth:`Store.transact` runs a function as a transaction, and runs it again until its commit
succeeds::

    def move(transaction):
        transaction.put("alice", transaction.get("alice", 100) - 10)
        transaction.put("bob", transaction.get("bob", 0) + 10)

    store.transact(move)

A failed commit raises one of these:

``ConcurrentUpdate``  not applied: another program has changed a variable. Read new copies.
``BusyRetry``         not applied: no node can be reached, or there is no leader. Commit again.
``CommitUncertain``   unknown: no node answered in time. Commit the same copies again, which
                      applies them at most once.

A variable has a version: 1 when it is created, and one more with each write. A variable that does
not exist has version 0 and the value None. A commit compares versions, and writes all of its
variables or none.

Keys are None, bools, ints, floats, strs, bytes, and tuples of these. Values are stored as bytes or
as JSON if that represents them exactly, and as pickles otherwise. Loading a pickle can run any
code, so a store takes only the standard library's plain value types; ``Store(..., allow=[...])``
adds classes. A key takes at most 1 KiB, a value 1 MiB, and a commit 4,096 variables and 8 MiB.

``store``, ``copies`` and ``transaction`` have the calls. ``key`` and ``value`` encode keys and
values. ``commit`` sends one commit until its outcome is known. ``transact`` runs functions,
``queue`` orders the transactions of one store, and ``reading`` reads variables.
"""

from __future__ import annotations

from .commit import Commit, Plan
from .copies import Collection, Value, Writes
from .errors import BusyRetry, ClusterReplaced, CommitUncertain, ConcurrentUpdate, NothingRead
from .key import Key, Part, RawKey, encode_prefix
from .key import decode as decode_key
from .store import Store
from .transaction import Isolation, Transaction
from .value import Codec, CodecError, Content, Snapshot, Variable

__all__ = [
    "BusyRetry",
    "ClusterReplaced",
    "Codec",
    "CodecError",
    "Collection",
    "Commit",
    "CommitUncertain",
    "ConcurrentUpdate",
    "Content",
    "Isolation",
    "Key",
    "NothingRead",
    "Part",
    "Plan",
    "RawKey",
    "Snapshot",
    "Store",
    "Transaction",
    "Value",
    "Variable",
    "Writes",
    "decode_key",
    "encode_prefix",
]
