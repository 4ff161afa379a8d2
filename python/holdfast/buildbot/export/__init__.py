"""Converts between Buildbot's SQL database and export files, for :mod:`holdfast.buildbot.sql`."""
