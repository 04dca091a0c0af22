"""Requests that start or control tasks and jobs."""
