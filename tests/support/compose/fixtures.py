"""Fixtures for tests with a Docker engine."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.compose.docker_engine import DockerEngine, run_docker_engine
from tests.support.compose.images import HELPER
from tests.support.compose.projects import SampleProject, create_temporary_project
from tests.support.engine.secured import UPGRADE_ACCOUNT


@pytest.fixture(scope="session")
def docker() -> Iterator[DockerEngine]:
    with run_docker_engine() as engine:
        yield engine


@pytest.fixture
def project(docker: DockerEngine, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SampleProject]:
    """An empty Compose project. All of the test's commands and servers use the private Docker engine."""
    settings = {
        "SHARDLIFT_HELPER_IMAGE": HELPER,
        "SHARDLIFT_SSH_CONFIG": str(docker.home / "ssh_config"),
        "SHARDLIFT_CLUSTER_PASSWORD": UPGRADE_ACCOUNT[1],
        "SHARDLIFT_CLUSTER_LEASE_S": "60",  # processes can stall for seconds on a busy machine
    }
    for name, value in (docker.environment | settings).items():
        monkeypatch.setenv(name, value)
    with create_temporary_project(docker, fast_home) as empty:
        yield empty
