"""Persistent background work: the admission of requests as tasks, and the runner for tasks and jobs."""
