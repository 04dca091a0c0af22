"""Cluster monitoring data and task change notifications, shared between all clients."""
