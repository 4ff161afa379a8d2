"""The Buildbot plug-in: its connectors, and one fail-over between real masters."""
