"""Tests of the scripts that run and sum up the tests."""
