"""The client under faults, signals and forks."""
