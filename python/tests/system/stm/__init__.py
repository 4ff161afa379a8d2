"""Transactions under faults, and beside Axon."""
