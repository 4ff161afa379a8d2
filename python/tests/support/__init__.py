"""Code shared by the tests of all facades."""
