"""``holdfast-site``: sets up, checks, backs up and restores the machines of a Buildbot site.

The Debian package has this program. It runs as root with Debian's Python, before any environment
exists, so it imports only the standard library. Each command acts on this machine alone.
"""
