"""What both layouts and the locks use: the cluster, leases, the log, and ways to steer Buildbot."""
