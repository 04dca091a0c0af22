"""Handling other processes on this machine."""
