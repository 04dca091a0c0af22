"""Fixtures for tests with a Docker engine."""

from __future__ import annotations

from tests.compose.fixtures import docker, project

__all__ = ["docker", "project"]
