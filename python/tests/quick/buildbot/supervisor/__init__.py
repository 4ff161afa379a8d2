"""The decisions of ``holdfast-buildbot``: real classes, with stand-ins for masters and clocks."""
