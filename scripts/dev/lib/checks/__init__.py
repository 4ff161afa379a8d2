"""Runs, records and sums up the tests of scripts/test and scripts/dev/full-size.

All paths are relative to the root of the checkout.
"""
