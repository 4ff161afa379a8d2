"""Sites with years of history, and with requests that never end."""
