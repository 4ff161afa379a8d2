"""holdfast-site without machines: its settings, its files and the verdicts of its check."""
