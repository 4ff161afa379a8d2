"""``standby=True`` with one SQLite file for each master. To Buildbot, a failover is a restart.

One claim makes a master active (:mod:`.role`). It keeps a *checkpoint* of its unfinished rows
(:mod:`.reading`, :mod:`.tenure`) in the cluster (:mod:`.journal`). Its heir inserts those rows
(:mod:`.adopting`), and starts Buildbot's own schedulers.

Invariants:

- A checkpoint says what each scheduler still owes, so it can be read at any time.
- Work is acknowledged, and a build gets its number, only after a checkpoint that has it.
- Each step follows a write under the claim's fence. The claim alone permits nothing, because its
  lease may end before its holder knows.
- Only the process that wrote the last checkpoint continues without adopting it.
"""
