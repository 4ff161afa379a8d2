"""The system tier: faults of real processes, and other programs. It may import the quick tier."""
