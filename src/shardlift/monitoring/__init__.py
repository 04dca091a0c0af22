"""Cluster readings and task change notifications, shared between all clients."""
