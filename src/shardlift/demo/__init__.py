"""The demo upgrade of a real cluster."""
