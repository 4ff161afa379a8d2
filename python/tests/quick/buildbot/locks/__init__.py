"""``HoldfastLock``, with a cluster in memory."""
