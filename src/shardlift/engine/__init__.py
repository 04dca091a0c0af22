"""The client for a cluster's REST API.

`protocol.py` defines the interface, and `calls.py` the requests.
"""
