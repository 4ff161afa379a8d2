"""D15, D19: Buildbot's own tests, and a site's own code, with real masters in one process."""
