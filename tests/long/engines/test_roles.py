"""Tests that the printed roles permit every API call that Shardlift makes on a secured cluster.

`unit/engine/test_recorded_responses.py` verifies that the scenes cover every call in `engine/`, and which account sends
it.
"""

import json
from pathlib import Path

import pytest

from tests.support.answers.nodes import SECURED, run_recording_cluster
from tests.support.answers.roles import find_denied_requests
from tests.support.answers.scenes import record_scenes
from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import SecuredNode, run_secured_cluster


@pytest.mark.parametrize("reference", SECURED)
async def test_printed_roles_allow_all_calls_even_during_snapshot(reference: str) -> None:
    async with run_recording_cluster(reference) as cluster:
        scenes = await record_scenes(cluster)
    assert "running_snapshot" in scenes
    assert find_denied_requests(exchange for exchanges in scenes.values() for exchange in exchanges) == []


def clear_roles_file(node: SecuredNode) -> None:
    if (file := node.home / "config" / "roles.yml").exists():
        file.write_text("")


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
def test_printed_requests_create_read_only_user(reference: str, fast_home: Path) -> None:
    printed, login = (
        run_cli_command(fast_home, "cluster", "role", reference.partition(":")[0]),
        ("shardlift", "Chosen-horse-3"),
    )
    with run_secured_cluster(reference, count=1, before_start=clear_roles_file) as cluster:
        cluster.request("DELETE", "/_plugins/_security/api/roles/shardlift")
        assert cluster.request("GET", "/_cluster/health", login=login).status_code == 401
        for request in printed.replace("CHOOSE-ONE", login[1]).split("\n\n"):
            method, path, body = request.split(maxsplit=2)
            cluster.request(method, f"/{path}", json.loads(body)).raise_for_status()
        assert cluster.request("GET", "/_cluster/state/nodes", login=login).status_code == 200
        assert cluster.request("PUT", "/books", login=login).status_code == 403
