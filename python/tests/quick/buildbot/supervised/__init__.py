"""A master's side of ``holdfast-buildbot``."""
