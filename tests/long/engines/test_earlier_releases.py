"""Tests that the current release finishes an upgrade of real nodes during which an earlier release crashed."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from shardlift.config.settings import load_settings
from shardlift.demo.client import ClusterClient
from shardlift.demo.load import create_indices, load
from shardlift.demo.stage import Stage, fetch, under_load
from shardlift.hosts.local.this_machine import FolderAgent, ThisMachine
from shardlift.model import SubStep
from shardlift.server.backends import open_home_service
from shardlift.service.home.profile import read_credentials
from tests.support.engine.cluster import RATES, real_home, say
from tests.support.engine.sdk_upgrade import NOTHING_LEFT, assert_served, processes, settings_of
from tests.support.quick_start import command

pytestmark = [pytest.mark.timeout(1800), pytest.mark.needs("git")]

_TOOL = Path(__file__).parents[3] / "tools" / "earlier_release.py"
_OLD, _NEW, _DOCUMENTS = "opensearch:2.19.4", "opensearch:3.4.0", 3000


def begin(commit: str, home: Path, strategy: str, last: SubStep) -> str:
    """Start an upgrade with an earlier release, crash its server at the second node, and return the task ID.

    The crash happens after the sub-step `last` takes effect, but before it is recorded.
    """
    tree = subprocess.run([sys.executable, _TOOL, commit], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

    def run(*words: str, code: int = 0) -> str:
        environment = {**os.environ, "SHARDLIFT_HOME": str(home)}
        program = (".venv/bin/python", "-m", *words)
        ran = subprocess.run(program, cwd=tree, env=environment, stdout=subprocess.PIPE, check=False)
        assert ran.returncode == code, ran.stdout
        return ran.stdout.decode()

    run("shardlift", "cluster", "create", "books", "--image", _OLD, "--nodes", "3", "--strategy", strategy)
    nodes = json.loads(run("shardlift", "cluster", "show", "books", "--json"))["nodes"]
    asyncio.run(fill(home, [node["url"] for node in nodes]))
    task = json.loads(run("shardlift", "upgrade", "books", "--to", _NEW, "--json"))
    second = [*dict.fromkeys(step["node"] for step in task["steps"])][1]
    (home / "points.json").write_text(json.dumps([["acted", second, last]]))
    # The module comes from the earlier release's checkout, which has it at this path.
    run("tests.engine.crashing_serve", str(home), str(home / "points.json"), code=-signal.SIGKILL)
    return task["task_id"]


async def fill(home: Path, urls: list[str]) -> None:
    async with ClusterClient(urls, timeout_s=60, deadline_s=120) as client:
        await create_indices(client)
        await load(client, fetch(load_settings(home=home), (_OLD,))[0], _DOCUMENTS)


@pytest.mark.parametrize(
    ("commit", "strategy", "last"),
    [
        ("55dc6a5", "drain", SubStep.NODE_REPLACEMENT),
        ("5a164b9", "in_place", SubStep.CONFIGURATION_RESTORATION),
        ("5a164b9", "surge", SubStep.NODE_SHUTDOWN),
        ("1f3a1b29", "drain", SubStep.NODE_SHUTDOWN),
        ("46806acb", "in_place", SubStep.NODE_REPLACEMENT),
    ],
)
async def test_real_nodes_of_an_earlier_release_continue(commit: str, strategy: str, last: SubStep) -> None:
    with real_home() as home:
        settings = load_settings(home=home)
        _, target = await asyncio.to_thread(fetch, settings, (_OLD, _NEW))
        try:
            task_id = await asyncio.to_thread(begin, commit, home, strategy, last)
            async with open_home_service(settings) as service:
                (cluster,) = (await service.clusters()).items
                credentials = read_credentials(settings.credentials_path)
                stage = Stage(settings, service, credentials, cluster, target, _DOCUMENTS)
                assert sum(one is None for one in (await processes(stage)).values()) == 1, "it finds those that run"

                async def finish() -> str:
                    await asyncio.to_thread(command, home, "task", "watch", task_id)
                    return str((await service.task(task_id)).status)

                assert_served(await under_load(stage, finish, say, RATES))
                assert await settings_of(stage) == NOTHING_LEFT
                await service.delete_cluster(cluster.id)
                assert not [*settings.nodes_path.iterdir()]
        finally:
            for run in home.glob("nodes/*/*/run"):  # only after a failure
                await FolderAgent(ThisMachine()).kill(str(run.parent))
