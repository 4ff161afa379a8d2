"""What a standby or a draining master holds back."""
