"""Requests about the home itself: its backups, images and profile."""
