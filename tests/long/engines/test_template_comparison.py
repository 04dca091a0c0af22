"""Tests of a comparison's template tests, on a local node that is upgraded in place like the sandbox."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

import httpx
import pytest

from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.comparison import Change, Reply, Request, Tally
from shardlift.timing.clock import SystemClock
from tests.support.engine.single_node import restart_node, run_node, upgrade_node
from tests.support.template_comparison import HARMLESS, METERS, SECRET, STREAM, TemplateComparison

pytestmark = pytest.mark.timeout(1200)


@dataclass
class NodeSandbox:
    node: httpx.Client

    async def send_requests(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        first = requests[0]
        response = await asyncio.to_thread(self.node.request, first.method, first.path, json=first.body, timeout=each_s)
        warnings = (header.split('"')[1] for header in response.headers.get_list("warning"))
        return [Reply(response.status_code, response.json(), tuple(warnings))]


def count_exact_matches(node: httpx.Client, index: str) -> int:
    """Create an index with one document, and return the number of its fields that a term query finds."""
    document = {"site_name": "North-1", "unit_name": "Pump-2"}
    node.put(f"/{index}/_doc/1?refresh=true", json=document).raise_for_status()
    queries = ({"query": {"term": {name: value}}} for name, value in document.items())
    count = sum(node.post(f"/{index}/_count", json=query).json()["count"] for query in queries)
    node.delete(f"/{index}").raise_for_status()
    return count


def test_lost_dynamic_template_is_reported_and_makes_query_miss_its_document() -> None:
    target = "opensearch:3.6.0"
    definitions = {
        **HARMLESS,
        ObjectKind.INDEX_TEMPLATE: {**HARMLESS[ObjectKind.INDEX_TEMPLATE], "events": STREAM},
        ObjectKind.LEGACY_TEMPLATE: {**HARMLESS[ObjectKind.LEGACY_TEMPLATE], **METERS},
    }
    with run_node("opensearch:2.19.4", target) as (home, node):
        comparison = asyncio.run(TemplateComparison.start(SandboxClient(NodeSandbox(node), SystemClock()), definitions))
        for name, template in METERS.items():
            node.put(f"/_template/real-{name}", json=template).raise_for_status()
        assert count_exact_matches(node, "meters-1") == 2
        upgrade_node(home, target)
        ((finding, _),), tally = asyncio.run(comparison.finish())
        assert count_exact_matches(node, "meters-2") == 1
    assert (finding.change, finding.objects) == (Change.MATCHES, tuple(f"legacy template {name}" for name in METERS))
    assert tally == Tally(compared=8, different=2)
    assert SECRET not in repr(finding)


@pytest.mark.parametrize(
    ("source", "target"),
    [
        ("opensearch:1.3.20", "opensearch:2.19.4"),
        ("elasticsearch:7.17.29", "elasticsearch:7.17.29"),
        ("elasticsearch:7.17.29", "elasticsearch:8.19.21"),
        ("elasticsearch:8.19.21", "elasticsearch:9.5.3"),
    ],
)
def test_harmless_templates_show_no_difference(source: str, target: str) -> None:
    with run_node(source, target) as (home, node):
        comparison = asyncio.run(TemplateComparison.start(SandboxClient(NodeSandbox(node), SystemClock()), HARMLESS))
        restart_node(home) if source == target else upgrade_node(home, target)
        assert asyncio.run(comparison.finish()) == ([], Tally(compared=5))
