"""Tests of masters that have one database each."""
