"""The parts of a standby that has its own database, in one process."""

# guarantee: work-survives-its-master
