"""The layout in which all masters use one SQL database: ``database='shared'``.

The cluster tracks which masters are alive, and carries the messages. The database holds the claims
and checks the fences, because it receives the writes. A message only means "check now": all code
that waits for a message also reads the database every few seconds.

:mod:`.layout` assembles the parts. Buildbot's schema does not change: all bookkeeping is in the
table ``object_state`` (:mod:`.rows`).
"""
