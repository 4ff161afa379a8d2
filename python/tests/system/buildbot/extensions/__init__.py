"""Buildbot's own tests, and a site's own code, with real masters in one process."""

# guarantee: site-policy-is-kept, custom-code-runs-unchanged
