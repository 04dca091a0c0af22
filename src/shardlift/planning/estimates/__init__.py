"""Estimates of a task's duration and of the amount of data that it moves."""
