"""Operating system utilities for clocks, processes and certificates, and an in-memory cache."""
