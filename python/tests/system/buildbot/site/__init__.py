"""A whole site: Patroni on the cluster, and holdfast-site on simulated machines."""
