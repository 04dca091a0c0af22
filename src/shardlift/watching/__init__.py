"""Readings of clusters and changes of tasks, shared by all who watch them."""
