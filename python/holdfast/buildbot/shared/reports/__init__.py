"""Queues events for reporters in the database, and delivers each on one master."""
