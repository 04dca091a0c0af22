"""Fixtures for tests with a Docker engine."""

from __future__ import annotations

from tests.support.compose.fixtures import docker, project

__all__ = ["docker", "project"]
