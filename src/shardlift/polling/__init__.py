"""Polling for live status on behalf of clients."""
