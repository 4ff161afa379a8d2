"""What the three flavours share."""
