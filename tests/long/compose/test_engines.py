"""Tests with real search engines in Compose projects. `real/compose` covers OpenSearch on a named volume."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import httpx
import pytest

from shardlift.model import SubStep
from tests.support.compose import images
from tests.support.compose.docker_engine import SSH_HOST
from tests.support.compose.examples import NEW, OLD, THREE, start_elasticsearch, start_opensearch, start_three_nodes
from tests.support.compose.projects import NAME, SampleProject, has_ended
from tests.support.compose.refusals import describe_warnings
from tests.support.compose.round_trip import upgrade_and_roll_back
from tests.support.engine.application import SampleApplication
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT
from tests.support.real_hosts.full_cluster import repeat_in_background
from tests.support.real_hosts.upgrades import try_approve_task

_KIBANA = f"""\
  kibana:
    image: {images.format_repository_name("kibana")}:VERSION
    environment:
      ELASTICSEARCH_HOSTS: https://search:9200
      AUTHORIZATION: {httpx.BasicAuth(*ADMIN)._auth_header}
"""


def test_opensearch_upgrade_and_rollback_on_bind_mount_over_ssh(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])  # a comparison reads documents
    start_opensearch(project, "./data")
    app = SampleApplication(project.request)
    app.install()
    with project.docker.join_container_network():  # the SSH server's network
        project.adopt("--user", ADMIN[0], "--ssh", f"ops@{SSH_HOST}")
        project.run("compare", NAME, "--to", NEW, "--indices", "products*", "--fail-on", "application")
        assert upgrade_and_roll_back(project, OLD, NEW, app.check_features, app.check_features).keys() == {
            ".env",
            "compose.yaml",
        }


def test_elasticsearch_and_kibana_are_upgraded_and_rolled_back_on_volume(project: SampleProject) -> None:
    """Only part of the application is tested, because these builds have security but no scripts or pipelines."""
    old, new = "7.17.29", "8.19.21"
    for version in (old, new):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
        images.build_dashboards(project.docker, "kibana", version)
    start_elasticsearch(project, old, "data", _KIBANA)
    app, text = SampleApplication(project.request, "elasticsearch"), project.read()
    app.install_orders()
    project.adopt("--user", UPGRADE_ACCOUNT[0])

    def check_application(version: str) -> None:
        app.check_orders()
        assert project.get_tag("kibana") == version

    changed = upgrade_and_roll_back(project, old, new, partial(check_application, old), partial(check_application, new))

    assert changed == {"compose.yaml": text.replace(old, new)}


def test_application_works_after_elasticsearch_rollback_on_bind_mount(project: SampleProject) -> None:
    """6.8.23 is the vendor's full distribution. The new build lacks the modules for scripts, pipelines and ILM."""
    old, new = "6.8.23", "7.17.29"
    images.build_engine(project.docker, f"elasticsearch:{old}")
    images.build_minimal_engine(project.docker, f"elasticsearch:{new}")
    start_elasticsearch(project, old, "./data")
    os.chown(project.directory / "data", 0, 0)  # as the vendor recommends: only group 0 gives the engine access
    (project.directory / "data").chmod(0o770)
    app = SampleApplication(project.request, "elasticsearch")
    app.install_objects()
    project.adopt("--user", UPGRADE_ACCOUNT[0])

    def check_upgraded_cluster() -> None:
        app.check_orders(rollover=False)
        _, printed = project.try_run("check", NAME, "--to", "8.19.21", "--downtime")
        assert "checking its container" in printed
        assert "since adoption" not in printed, "the new image runs the engine with a different group"

    upgrade_and_roll_back(project, old, new, app.check_features, check_upgraded_cluster)


@contextmanager
def write_continuously(project: SampleProject) -> Iterator[None]:
    """Write documents through any available node during the block, then assert that no shard copy lost a write."""
    acknowledged: list[str] = []

    def write_document() -> None:
        for service in THREE:
            try:
                with project.open_client(service) as client:
                    response = client.put(f"/books/_doc/{len(acknowledged)}", json={"text": "probe"}, timeout=90)
            except httpx.TransportError, AssertionError:  # its container is being replaced
                continue
            if response.is_success:
                acknowledged.append(response.json()["_id"])
                return
        pytest.fail("no node has accepted the write")

    with repeat_in_background(write_document, 0.2):
        yield
    project.request("GET", "/_cluster/health?wait_for_status=green&timeout=120s").raise_for_status()
    project.request("POST", "/books/_refresh").raise_for_status()
    assert len(acknowledged) > 50
    for copy in ("_primary", "_replica"):
        query = {"query": {"ids": {"values": acknowledged}}}
        assert project.request("POST", f"/books/_count?preference={copy}", query).json()["count"] == len(acknowledged)


def test_no_writes_are_lost_if_canary_is_rejected_or_server_crashes_mid_upgrade(
    project: SampleProject, wording
) -> None:
    """Only one node publishes its port. The server is killed with `kill -9` after each sub-step takes effect."""
    start_three_nodes(project, fake=False)
    project.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}
    ).raise_for_status()
    project.adopt()
    text = project.read()
    assert describe_warnings(project, "check", NAME, "--to", NEW, "--no-snapshot") == wording

    with project.run_server(), write_continuously(project):
        canary = project.upgrade_canary(NEW, "--no-rehearse")
        assert project.list_versions() == [OLD, OLD, NEW]
        project.assert_compose_up_is_noop()
        project.run("task", "reject", NAME, "--watch")
        project.wait_for(project.is_idle)
    assert project.list_versions() == [OLD] * 3
    before, header, after = text.partition(f"  {canary}:\n    <<")
    text = before + header + after.replace("      cluster.initial_cluster_manager_nodes: one,two,three\n", "", 1)
    assert project.read() == text
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()

    with project.run_server([["acted", THREE[step % 3], step] for step in SubStep]), write_continuously(project):
        project.upgrade_canary(NEW)
        task = project.wait_for_task(lambda current: has_ended(current) or try_approve_task(project.home, NAME))
        assert task["status"] == "SUCCESS", task["fail_message"]
        project.wait_for(project.is_idle)
    assert project.list_versions() == [NEW] * 3
    assert (project.read(), project.read(".env")) == (text, f"VERSION={NEW}\n")
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()
