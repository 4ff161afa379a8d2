"""The plugin's rows in the shared database, and the transactions that check its fences."""
