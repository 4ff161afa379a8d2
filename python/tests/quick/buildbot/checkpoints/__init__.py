"""B10: the parts of a standby that has its own database, in one process."""
