"""Moves a node to another host: checks that it fits there, and copies its files."""
