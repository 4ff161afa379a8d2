"""The decisions of a master with its own database, in one process."""
