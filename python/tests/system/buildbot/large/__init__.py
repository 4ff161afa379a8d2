"""A site of the size of the largest public ones, in both setups on SQLite."""
