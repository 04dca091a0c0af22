"""Support for clusters that run in Docker Compose.

See docs/dev/decisions/compose.md for the design.
"""
