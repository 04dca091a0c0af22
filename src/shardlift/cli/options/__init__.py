"""Shared command options and shell completion."""
