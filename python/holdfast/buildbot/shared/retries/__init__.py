"""Resumes the builds of a dead master, and cancels the builds that they had waited for."""
