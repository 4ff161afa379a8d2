"""Carries messages between masters, and makes up for those that are lost."""
