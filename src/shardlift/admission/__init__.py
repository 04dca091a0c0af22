"""Checking a request before it becomes a task."""
