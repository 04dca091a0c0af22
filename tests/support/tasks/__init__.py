"""Tasks on simulated clusters, and their expected results."""
