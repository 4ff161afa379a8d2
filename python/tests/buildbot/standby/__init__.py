"""Masters with ``standby=True``."""
