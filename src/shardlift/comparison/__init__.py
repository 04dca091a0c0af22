"""Comparing the query results of two versions.

Only `sandbox` performs I/O.
"""
