"""Fixtures for tests with a Docker engine."""

from tests.support.compose.fixtures import docker, project

__all__ = ["docker", "project"]
