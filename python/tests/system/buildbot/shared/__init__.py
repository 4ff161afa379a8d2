"""Tests of masters that share one database."""
