"""``util.HoldfastLock``: Buildbot's locks, counted across masters.

Buildbot queries its locks synchronously, and claims all locks of a build or step at once. The
cluster grants locks asynchronously, one at a time. A *ticket* bridges the two: it queues for all
locks in a list, and reports when it holds them.

Buildbot does not start a build whose locks are taken. So a master queues for its waiting requests
with a *reservation*, and the next build to start takes over that ticket.

Invariants:
- A grant is claimed, belongs to a starting build, or is released soon.
- A ticket that holds some of its locks waits for the others only for a limited time.
- A build is stopped while its lease still has time left, and starts no further steps.
"""
