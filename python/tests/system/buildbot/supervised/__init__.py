"""``holdfast-buildbot``, with real masters and workers."""
