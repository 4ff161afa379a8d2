"""The layout with one database per master: ``database='separate'``. It starts in :mod:`.layout`."""
