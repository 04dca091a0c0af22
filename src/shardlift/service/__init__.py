"""The entry point for every operator request."""
