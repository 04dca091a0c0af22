"""Which release may follow which, and which indices must be rebuilt in between. Pure."""
