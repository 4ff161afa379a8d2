"""Tests of ``util.HoldfastLock``."""
