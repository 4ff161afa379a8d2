"""The scripts that need namespaces."""
