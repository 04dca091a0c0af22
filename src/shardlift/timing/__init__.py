"""Measuring time, also in a suspended process."""
