"""Real engine nodes on the local machine, and their supporting services."""
