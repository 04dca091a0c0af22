"""The rejection of a canary: it returns to its old version, and joins empty."""
