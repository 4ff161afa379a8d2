"""Tests of the scripts that select, cache and sum up the tests."""
