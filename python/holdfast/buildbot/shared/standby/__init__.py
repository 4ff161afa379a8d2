"""``standby=True``: one master is active, and the others are configured but do nothing.

Each master loads the whole configuration. *Gates* hold back what only the active master may do:
:mod:`.ports`, :mod:`.workers`, :mod:`.services`, :mod:`.builds` and :mod:`.locks`. :mod:`.role`
claims the role and opens them.
"""
