"""Tests with real engines in Compose projects that rely on the entrypoint scripts of vendor images."""

import pytest

from tests.support.compose.examples import NEW, OLD
from tests.support.compose.projects import NAME, SampleProject, has_ended
from tests.support.compose.round_trip import upgrade_and_roll_back
from tests.support.compose.vendor_projects import (
    EIGHT,
    NINE,
    SEVEN,
    assert_rehearsed,
    start_demo_security_node,
    start_nodes_with_shared_settings,
)
from tests.support.engine.secured import ADMIN

_BOOKS = 20


def add_books(project: SampleProject) -> None:
    project.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}
    ).raise_for_status()
    with project.open_client() as client:
        for number in range(_BOOKS):
            client.put(f"/books/_doc/{number}?refresh", json={"number": number}).raise_for_status()


def assert_cluster_intact(project: SampleProject, version: str) -> None:
    assert project.list_versions() == [version] * 3
    health = project.request("GET", "/_cluster/health?wait_for_status=green&timeout=120s").raise_for_status().json()
    assert health["cluster_name"] == "shop"
    assert project.request("GET", "/books/_count").json()["count"] == _BOOKS
    assert project.read(".env") == f"VERSION={version}\n"
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_opensearch_with_demo_security_is_upgraded_and_rolled_back(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    start_demo_security_node(project)
    project.adopt("--user", ADMIN[0])
    text = project.read()

    def check_security() -> None:
        assert project.request("GET", "/", login=("admin", "admin")).status_code == 401
        project.run_compose("exec", "-T", "search", "test", "-e", "config/securityadmin_demo.sh")

    changed = upgrade_and_roll_back(project, OLD, NEW, check_security, check_security)

    assert changed == {"compose.yaml": text.replace(OLD, NEW)}


def test_elasticsearch_7_is_upgraded_to_8_with_shared_settings(project: SampleProject) -> None:
    """Elasticsearch 8 rejects each of the shared settings, even with an empty value."""
    in_file = "transport.tcp.compress=true\nES_SETTING_NODE_MAX__LOCAL__STORAGE__NODES=1\n"
    start_nodes_with_shared_settings(project, SEVEN, EIGHT, in_anchor='  node.master: "true"\n', in_file=in_file)
    add_books(project)
    project.adopt()

    assert_rehearsed(project.run("upgrade", NAME, "--to", EIGHT, "--no-snapshot", "--no-canary", "--watch"))

    assert_cluster_intact(project, EIGHT)
    nodes = project.request("GET", "/_nodes/settings?flat_settings").json()["nodes"].values()
    assert [("master" in node["roles"], node["settings"]["transport.compress"]) for node in nodes] == [
        (True, "true")
    ] * 3


def test_canary_rejection_removes_inherited_initial_master_nodes(project: SampleProject) -> None:
    start_nodes_with_shared_settings(project, EIGHT, NINE)
    add_books(project)
    project.adopt()

    with project.run_server():
        assert_rehearsed(project.run("upgrade", NAME, "--to", NINE, "--no-snapshot"))
        task = project.wait_for_task(
            lambda current: has_ended(current) or (current["waits"] or {}).get("kind") == "approval"
        )
        assert project.list_versions() == [EIGHT, EIGHT, NINE], task["fail_message"]
        project.run("task", "reject", NAME, "--watch")
        project.wait_for(project.is_idle)

    assert_cluster_intact(project, EIGHT)
    nodes = project.request("GET", "/_nodes/settings?flat_settings").json()["nodes"].values()
    without_list = [node["name"] for node in nodes if "cluster.initial_master_nodes" not in node["settings"]]
    assert without_list == task["current_nodes"]
