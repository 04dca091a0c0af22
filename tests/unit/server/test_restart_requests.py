"""Tests for the nodes and the host access that a restart requires."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.api.api_project import ApiProject
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster


def test_cli_restart_refuses_unknown_node(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, error, _ = books("restart", "books", "--node", "books-ess-esn-1-1", "--node", "books-ess-esn-2", "--json")
    assert (code, error["value"]) == (2, "books-ess-esn-2")
    assert books("task", "list", "books", "--json")[1]["total"] == 0


@pytest.mark.asyncio(loop_scope="session")
async def test_css_restart_refuses_unknown_node(world: ApiProject) -> None:
    body = {"type": "node", "value": f"{world.cluster.nodes[0].id},typo"}
    response = await world.call("POST", world.get_cluster_path("/restart").replace("/v1.0/", "/v2.0/"), body=body)
    assert (response.status_code, "typo" in response.text) == (400, True)


@pytest.mark.slow
def test_restart_check_works_without_ssh(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)])
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        code, out, err = shardlift("restart", "prod", "--check", "--json")
        assert (code, out.get("ok")) == (0, True), err
        code, out, _ = shardlift("restart", "prod", "--json")
        assert (code, "--by-hand" in out["remedy"]) == (2, True)
