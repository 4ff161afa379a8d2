"""B10: masters with ``standby=True`` and a database each."""
