"""A lasting master, which takes one turn after another as the owner of a change source.

The modules, from the program to the cluster:
- ``standby``: decides when the work runs, and what its end means. ``background`` is the variant for
  ``start``, and ``uwsgi`` adapts that to uWSGI.
- ``turn``: keeps the deadlines of one turn, which ``stop_schedule`` computes. ``moves`` tells it of
  a planned move.
- ``candidate``: waits for the change source. ``rival`` waits for a name that another process has,
  and ``gate`` lets only a few of a client's standbys start at once.

The flavours only run the work, and cancel it.
"""
