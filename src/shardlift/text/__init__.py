"""Text utilities: escaping of names, human-readable numbers and times, and log handling."""
