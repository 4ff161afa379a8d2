"""Masters with ``standby=True`` and a database each."""

# guarantee: work-survives-its-master
