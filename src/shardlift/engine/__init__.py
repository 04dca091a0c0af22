"""The client for a cluster's REST API. `protocol.py` has the interface, and `calls.py` each request."""
