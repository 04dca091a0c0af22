"""Authentication by signature or token, and rate limiting."""
