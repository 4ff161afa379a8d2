"""``standby=True``: one master is active, and the others are configured but do nothing.

:mod:`.role` claims the role in the database, and opens the gates (:mod:`holdfast.buildbot.gates`).
"""
