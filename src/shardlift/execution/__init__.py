"""Carrying out a task's sub-steps."""
