"""Keeps an old revision from running last when masters without a standby share a branch.

A master's requests stay in its database while it is down or slow, and another master may build
newer revisions meanwhile.

- Each change gets a *place*: a number above those of all changes that any master has added before.
  Clocks and commit times are not compared.
- A *run* is a build of a request that came from a change. It *overtakes* the requests for the same
  builder and branch whose changes have lower places.

``history`` reads the master's database, ``board`` shares places and runs through the cluster, and
``keeper`` decides.
"""
