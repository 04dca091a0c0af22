"""Tests that the printed roles permit every API call that Shardlift makes on a secured cluster.

`unit/engine/test_answers.py` verifies that the scenes cover every call in `engine/`, and which account sends it.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.answers.nodes import SECURED, running
from tests.support.answers.roles import refusals
from tests.support.answers.scenes import play_all
from tests.support.engine.secured import SecuredNode, secured_cluster
from tests.support.quick_start import command


@pytest.mark.parametrize("reference", SECURED)
async def test_the_printed_roles_allow_each_call_also_while_a_snapshot_runs(reference: str) -> None:
    async with running(reference) as cluster:
        scenes = await play_all(cluster)
    assert "running_snapshot" in scenes
    assert refusals(one for found in scenes.values() for one in found) == []


def without_the_role(node: SecuredNode) -> None:
    if (file := node.home / "config" / "roles.yml").exists():
        file.write_text("")


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
def test_the_printed_requests_make_a_user_that_may_read_but_not_write(reference: str, fast_home: Path) -> None:
    printed, login = command(fast_home, "cluster", "role", reference.partition(":")[0]), ("shardlift", "Chosen-horse-3")
    with secured_cluster(reference, count=1, before_start=without_the_role) as cluster:
        cluster.call("DELETE", "/_plugins/_security/api/roles/shardlift")
        assert cluster.call("GET", "/_cluster/health", login=login).status_code == 401
        for request in printed.replace("CHOOSE-ONE", login[1]).split("\n\n"):
            method, path, body = request.split(maxsplit=2)
            cluster.call(method, f"/{path}", json.loads(body)).raise_for_status()
        assert cluster.call("GET", "/_cluster/state/nodes", login=login).status_code == 200
        assert cluster.call("PUT", "/books", login=login).status_code == 403
