"""The layout in which all masters use one SQL database: ``database='shared'``.

The cluster says which master is alive, and carries the messages. The database holds the claims and
checks the fences, because that is where the writes go. A message only means "look now": everything
that waits for one also reads the database every few seconds.

:mod:`.layout` puts the parts together. Buildbot's schema does not change: all bookkeeping is in the
table ``object_state`` (:mod:`.rows`).
"""
