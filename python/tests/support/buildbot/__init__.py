"""Real Buildbot masters, for both tiers."""
