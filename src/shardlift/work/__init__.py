"""Stored work: how a request becomes a task, and the one runner of tasks and jobs."""
