"""Choosing the implementations that serve each cluster."""
