"""What a lease holds: claims and locks. ``lease.py`` has the lease itself.

- A lease: ``attach`` ties one with a grace to a connection, and ``keeper`` checks the clock for all
  of them. ``holding`` is what a lease and a claim have in common. ``held_grant`` is what the writes
  under a claim or a lock inherit.
- A claim: ``claims`` takes it and gives it back, and ``ledger`` records what the program has been
  told. ``claim_watch`` notices grants and losses, and ``groups`` finds the change sources that
  share an owner.
- A lock: ``lock_request`` has the options, ``queue`` waits for the grant, and ``named_lock`` is the
  reusable object. ``spares`` passes a lease on to the next request. ``lock_advice`` warns of odd
  uses.
"""
