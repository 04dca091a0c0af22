"""Trials of restores into a cluster with ISM policies or into an empty one, and of the days that follow them."""
