"""The files that operators copy or install."""
