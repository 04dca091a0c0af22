"""Interpreting the logs that nodes write."""
