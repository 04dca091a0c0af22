"""Decides what a task does: from an observation and a request to a plan, or to the findings that forbid it.

All modules here are pure: they do no I/O, and the same input gives the same result.
"""
