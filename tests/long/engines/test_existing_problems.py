"""Tests that the check warns about a real node that already rejects writes, and that the remedies work."""

import asyncio
import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest

from tests.support.engine.cluster import run_real_cluster
from tests.support.remedies.remedy_parser import parse_remedy_options

WATERMARKS = [f"cluster.routing.allocation.disk.watermark.{name}" for name in ("low", "high", "flood_stage")]
RULES = {"disk_watermarks", "cluster_writable", "shard_limit_room"}
WRITE = "/.kibana_1/_doc/1"


@pytest.fixture(scope="module")
def node() -> Iterator[httpx.Client]:
    """A single OpenSearch node with a Dashboards index."""
    starting = run_real_cluster(count=1)
    with asyncio.Runner() as runner:
        cluster = runner.run(starting.__aenter__())
        try:
            with httpx.Client(base_url=cluster.nodes[0].url, timeout=60) as client:
                client.put("/.kibana_1", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
                yield client
        finally:
            runner.run(starting.__aexit__(None, None, None))


def put_settings(node: httpx.Client, settings: dict[str, Any]) -> None:
    node.put("/_cluster/settings", json={"persistent": settings}).raise_for_status()


def check_existing_problems(shardlift, node: httpx.Client) -> list[dict[str, Any]]:
    """Return the findings about existing problems. Only the missing snapshot may block."""
    _, report, _ = shardlift("check", str(node.base_url), "--to", "2.19.5", "--downtime", "--json")
    blocking = {finding["rule"] for finding in report["findings"] if finding["severity"] == "block"}
    assert blocking == {"snapshot_possible", "way_back_exists"}
    return [finding for finding in report["findings"] if finding["rule"] in RULES]


def follow_remedies(node: httpx.Client, findings: list[dict[str, Any]]) -> None:
    for finding in findings:
        for method, path, body in parse_remedy_options(finding["remedy"])[0].requests:
            node.request(method, path, json=body).raise_for_status()


def can_create_index(node: httpx.Client) -> bool:
    created = node.put("/new").is_success
    node.delete("/new")
    return created


def has_create_index_block(node: httpx.Client) -> bool:
    return "cluster.blocks.create_index" in node.get("/_cluster/settings?flat_settings=true").json()["persistent"]


def test_remedies_unblock_writes_after_flood_stage(shardlift, node: httpx.Client) -> None:
    # Until its next reroute, the engine treats the node as full, and would block new indices again.
    intervals = {"cluster.info.update.interval": "10s", "cluster.routing.allocation.disk.reroute_interval": "0s"}
    put_settings(node, {**intervals, **dict.fromkeys(WATERMARKS, "1pb")})
    deadline_s = time.monotonic() + 120
    # The disk monitor sets the two blocks in separate requests. A check between them would report only one.
    while node.put(WRITE, json={}).status_code != 429 or not has_create_index_block(node):
        assert time.monotonic() < deadline_s, "the engine did not block writes"
        time.sleep(1)
    findings = check_existing_problems(shardlift, node)
    assert {(finding["rule"], finding["severity"]) for finding in findings} == {
        ("disk_watermarks", "warn"),
        ("cluster_writable", "warn"),
    }
    put_settings(node, dict.fromkeys(WATERMARKS, "1kb"))
    follow_remedies(node, findings)
    assert (node.put(WRITE, json={}).is_success, can_create_index(node), check_existing_problems(shardlift, node)) == (
        True,
        True,
        [],
    )


def test_remedies_remove_index_and_cluster_blocks(shardlift, node: httpx.Client) -> None:
    node.put("/.kibana_1/_settings", json={"index.blocks.read_only": True}).raise_for_status()
    put_settings(node, {"cluster.blocks.create_index.auto_release": False, "cluster.blocks.create_index": True})
    assert (node.put(WRITE, json={}).is_success, can_create_index(node)) == (False, False)
    follow_remedies(node, check_existing_problems(shardlift, node))
    assert (node.put(WRITE, json={}).is_success, can_create_index(node), check_existing_problems(shardlift, node)) == (
        True,
        True,
        [],
    )


def test_remedies_raise_exhausted_shard_limits(shardlift, node: httpx.Client) -> None:
    put_settings(node, {"cluster.max_shards_per_node": 2, "cluster.routing.allocation.total_shards_limit": 2})
    assert not can_create_index(node)
    follow_remedies(node, check_existing_problems(shardlift, node))
    assert (can_create_index(node), check_existing_problems(shardlift, node)) == (True, [])
