"""Trials of restores into a cluster with ISM policies, and of the weeks that follow them."""
