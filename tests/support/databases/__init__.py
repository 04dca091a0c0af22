"""Test databases: empty ones, those of earlier releases, and shared PostgreSQL ones."""
