"""Trials of several hops: upgrade paths, rebuilt indices, a snapshot first, and hosts that prepare slowly."""
