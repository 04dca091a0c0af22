"""Tests of the check on real nodes with different roles and zones.

Only the full Elasticsearch 6.8 has ingest processors and machine learning, which it reports as attributes.
"""

import asyncio
import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardlift.backends.real import RealBackend
from shardlift.config.settings import Settings
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Finding, Policy, Severity
from shardlift.model.access import Access
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.role_holders import infer_roles
from shardlift.service.clusters.url_check import UrlCheckReport, check_cluster_by_url
from tests.support.api.running_server import poll_until
from tests.support.engine import full_distribution, secured
from tests.support.engine.cluster import get_shared_images_dir

pytestmark = pytest.mark.timeout(1200)

INGEST_NODE = "node-3"


def configure_node(node: secured.SecuredNode) -> None:
    """Make the last node the only ingest node, the only machine learning node, and the only one in its zone."""
    is_special = node.name == INGEST_NODE
    settings = {
        "node.ingest": str(is_special).lower(),
        "node.ml": str(is_special).lower(),
        "node.attr.zone": "b" if is_special else "a",
        "cluster.routing.allocation.awareness.attributes": "zone",
        "discovery.zen.minimum_master_nodes": 2,
    }
    with (node.home / "config" / "elasticsearch.yml").open("a") as config:
        config.writelines(f"{key}: {value}\n" for key, value in settings.items())


@pytest.fixture(scope="module")
def cluster() -> Iterator[secured.SecuredCluster]:
    unpack = full_distribution.copy_full_distribution
    with secured.run_secured_cluster(
        full_distribution.ELASTICSEARCH_6, before_start=configure_node, unpack=unpack
    ) as cluster:
        cluster.request("PUT", "/logs", {"settings": {"number_of_shards": 1}}).raise_for_status()
        cluster.request("GET", "/_cluster/health?wait_for_status=green").raise_for_status()
        yield cluster


def check(cluster: secured.SecuredCluster, home: Path) -> UrlCheckReport:
    authorization = f"Basic {base64.b64encode(':'.join(secured.UPGRADE_ACCOUNT).encode()).decode()}"
    access = Access((cluster.nodes[0].url,), authorization, unverified=True)
    settings = Settings(home=home)
    backend = RealBackend(ImageCatalog(get_shared_images_dir()), settings)
    request = UpgradeRequest(cluster_id="", image="elasticsearch:7.17.29", policy=Policy(canary=True))
    return asyncio.run(check_cluster_by_url(backend, settings, access, request))


def list_findings(report: UrlCheckReport, rule: str) -> list[Finding]:
    return [finding for finding in report.check.findings if finding.rule == rule]


def test_machine_learning_role_is_inferred(cluster: secured.SecuredCluster, tmp_path: Path) -> None:
    nodes = check(cluster, tmp_path).observation.nodes
    assert [node.name for node in nodes if "ml" in infer_roles(node, {})] == [INGEST_NODE]


def test_only_ingest_node_is_reported_before_its_stop_fails_writes(
    cluster: secured.SecuredCluster, tmp_path: Path
) -> None:
    pipeline = {"processors": [{"set": {"field": "parsed", "value": True}}]}
    cluster.request("PUT", "/_ingest/pipeline/parse", pipeline).raise_for_status()
    assert list_findings(check(cluster, tmp_path), "role_stays") == [], "nothing uses the pipeline yet"

    cluster.request("POST", "/logs/_doc?pipeline=parse", {}).raise_for_status()
    (finding,) = list_findings(check(cluster, tmp_path), "role_stays")
    assert (finding.severity, finding.subject) == (Severity.WARN, INGEST_NODE)
    assert "1 document" in finding.evidence

    cluster.request("PUT", "/logs/_settings", {"index.default_pipeline": "parse"}).raise_for_status()
    (finding,) = list_findings(check(cluster, tmp_path), "role_stays")
    assert "logs" in finding.evidence

    secured.stop_node(cluster.nodes[2])
    poll_until(
        lambda: cluster.request("GET", "/_cluster/health").json().get("number_of_nodes"), lambda count: count == 2
    )
    assert "There are no ingest nodes" in cluster.request("POST", "/logs/_doc", {}).text
    cluster.request("POST", "/logs/_doc?pipeline=_none", {}).raise_for_status()

    # With the node in the other zone down, the master is in zone a, which the next check needs.
    secured.start_node(cluster.nodes[2])
    health = "/_cluster/health?wait_for_nodes=3&wait_for_status=green&timeout=50s"
    assert any(cluster.request("GET", health).is_success for _ in range(6)), "the node rejoins"
    cluster.request("POST", "/logs/_doc", {}).raise_for_status()
    report = check(cluster, tmp_path)
    assert report.check.forecast.nodes[0].name in {"node-1", "node-2"} - {report.observation.elected_master}
    assert list_findings(report, "canary_keeps_replicas") == []
