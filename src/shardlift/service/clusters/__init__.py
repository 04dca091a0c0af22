"""Requests about clusters: create, adopt, check and repair them."""
