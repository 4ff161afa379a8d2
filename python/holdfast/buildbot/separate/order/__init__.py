"""Keeps an old revision from running last when masters without a standby share a branch.

A master's requests stay in its database while it is down or slow, and another master may build
newer revisions meanwhile.

- Each change gets a *place*: a number above those of all changes that any master has added before.
  Clocks and commit times are not compared.
- A *run* is a build of a request that came from a change of a shared source, not from a hook. It
  *overtakes* the requests for the same builder and branch whose changes have lower places.
- It does so on the masters that share that source, for the scheduler and the builder of the same
  names. The changes of an unshared source get no place, and are built as on stock Buildbot.

``history`` reads the master's database, ``board`` shares places and runs through the cluster, and
``keeper`` decides.
"""
