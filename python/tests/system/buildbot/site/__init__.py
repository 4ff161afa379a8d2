"""A whole site: Patroni on the cluster, and the files of docs/deploy/site."""
