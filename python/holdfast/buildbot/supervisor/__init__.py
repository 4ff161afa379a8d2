"""``holdfast-buildbot``: runs a master and its standby in one directory, on the site's own ports.

The supervisor starts processes, keeps their listening sockets, and says which of them have ended.
The role stays with the plugin and its fence. :mod:`..supervised` is the part inside each master.

It imports neither Buildbot nor Twisted, and imports nothing after its start, because
``pip install --upgrade`` replaces files under it.
"""
