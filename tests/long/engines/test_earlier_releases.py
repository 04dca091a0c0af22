"""Tests that the current release finishes an upgrade of real nodes during which an earlier release crashed."""

import asyncio
import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import load_settings
from shardlift.demo.client import ClusterClient
from shardlift.demo.environment import DemoEnvironment, fetch_images, run_under_load
from shardlift.demo.sample_data import create_indices, load_documents
from shardlift.hosts.local.local_host import LocalHost, LocalNodeAgent
from shardlift.model import SubStep
from shardlift.service.home.profile import read_credentials
from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import RATES, create_engine_state_dir, log_progress
from tests.support.engine.sdk_upgrade import (
    CLEAN_SETTINGS,
    assert_no_client_impact,
    fetch_cluster_settings,
    fetch_node_processes,
)
from tests.support.real_hosts.earlier_releases import find_crashing_server, install_earlier_release

pytestmark = [pytest.mark.timeout(1800), pytest.mark.needs("git")]

_OLD, _NEW, _DOCUMENTS = "opensearch:2.19.4", "opensearch:3.4.0", 3000


def create_interrupted_task(commit: str, home: Path, strategy: str, last: SubStep) -> str:
    """Start an upgrade with an earlier release, crash its server at the second node, and return the task ID.

    The crash happens after the sub-step `last` takes effect, but before it is recorded.
    """
    tree = install_earlier_release(commit)

    def run(*words: str, code: int = 0) -> str:
        environment = {**os.environ, "SHARDLIFT_HOME": str(home)}
        program = (".venv/bin/python", "-m", *words)
        result = subprocess.run(program, cwd=tree, env=environment, stdout=subprocess.PIPE, check=False)
        assert result.returncode == code, result.stdout
        return result.stdout.decode()

    run("shardlift", "cluster", "create", "books", "--image", _OLD, "--nodes", "3", "--strategy", strategy)
    nodes = json.loads(run("shardlift", "cluster", "show", "books", "--json"))["nodes"]
    asyncio.run(load_test_data(home, [node["url"] for node in nodes]))
    task = json.loads(run("shardlift", "upgrade", "books", "--to", _NEW, "--json"))
    second = [*dict.fromkeys(step["node"] for step in task["steps"])][1]
    (home / "points.json").write_text(json.dumps([["acted", second, last]]))
    run(find_crashing_server(commit), str(home), str(home / "points.json"), code=-signal.SIGKILL)
    return task["task_id"]


async def load_test_data(home: Path, urls: list[str]) -> None:
    async with ClusterClient(urls, timeout_s=60, deadline_s=120) as client:
        await create_indices(client)
        await load_documents(client, fetch_images(load_settings(home=home), (_OLD,))[0], _DOCUMENTS)


@pytest.mark.parametrize(
    ("commit", "strategy", "last"),
    [
        ("55dc6a5", "drain", SubStep.NODE_REPLACEMENT),
        ("5a164b9", "in_place", SubStep.CONFIGURATION_RESTORATION),
        ("5a164b9", "surge", SubStep.NODE_SHUTDOWN),
        ("1f3a1b29", "drain", SubStep.NODE_SHUTDOWN),
        ("46806acb", "in_place", SubStep.NODE_REPLACEMENT),
        ("d123409e", "in_place", SubStep.NODE_SHUTDOWN),
        ("3c2dd91d", "drain", SubStep.NODE_REPLACEMENT),
        ("eb35e7c6", "in_place", SubStep.NODE_SHUTDOWN),
        ("7dba942f", "drain", SubStep.NODE_REPLACEMENT),
        ("fe41c21f", "in_place", SubStep.NODE_SHUTDOWN),
    ],
)
async def test_upgrade_started_by_earlier_release_is_resumed(commit: str, strategy: str, last: SubStep) -> None:
    with create_engine_state_dir() as home:
        settings = load_settings(home=home)
        _, target = await asyncio.to_thread(fetch_images, settings, (_OLD, _NEW))
        try:
            task_id = await asyncio.to_thread(create_interrupted_task, commit, home, strategy, last)
            async with open_home_service(settings) as service:
                (cluster,) = (await service.list_clusters()).items
                credentials = read_credentials(settings.credentials_path)
                environment = DemoEnvironment(settings, service, credentials, cluster, target, _DOCUMENTS)
                assert sum(process is None for process in (await fetch_node_processes(environment)).values()) == 1, (
                    "the running nodes are detected"
                )

                async def finish_upgrade() -> str:
                    await asyncio.to_thread(run_cli_command, home, "task", "watch", task_id)
                    return str((await service.load_task(task_id)).status)

                assert_no_client_impact(await run_under_load(environment, finish_upgrade, log_progress, RATES))
                assert await fetch_cluster_settings(environment) == CLEAN_SETTINGS
                await service.delete_cluster(cluster.id)
                assert not [*settings.nodes_path.iterdir()]
        finally:
            for run in home.glob("nodes/*/*/run"):  # only after a failure
                await LocalNodeAgent(LocalHost()).kill(str(run.parent))
