"""Runs, records and sums up the tests of scripts/test and scripts/prove.

All paths are relative to the root of the checkout.
"""
