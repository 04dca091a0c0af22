"""Scheduling unfinished work under cluster leases."""
