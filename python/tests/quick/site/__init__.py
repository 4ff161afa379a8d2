"""holdfast-site without real machines: its settings, files, commands and verdicts."""
