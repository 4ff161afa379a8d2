"""What a lease holds: claims, locks and the standby."""
