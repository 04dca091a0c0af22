"""Facts about each engine release."""
