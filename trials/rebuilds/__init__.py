"""Trials of index rebuilds, and of the weeks that follow them."""
