"""What masters share about their pollers."""
