"""Test of a major version upgrade of a real Elasticsearch node in a Compose project."""

from __future__ import annotations

from tests.support.compose import images
from tests.support.compose.projects import NAME, Project
from tests.support.compose.vendor_projects import EIGHT, SEVEN, assert_rehearsed, write_single_elasticsearch


def test_a_node_keeps_its_documents_and_loses_a_removed_setting(project: Project) -> None:
    for version in (SEVEN, EIGHT):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
    variables = {"xpack.security.enabled": "false", "ES_LOG_STYLE": "file", "node.max_local_storage_nodes": "1"}
    write_single_elasticsearch(project, SEVEN, variables)
    project.up()
    project.call("PUT", "/books/_doc/1", {"title": "Emma"}).raise_for_status()
    project.adopt()
    text = project.read()

    assert_rehearsed(project.run("upgrade", NAME, "--to", EIGHT, "--downtime", "--watch"))

    (node,) = project.call("GET", "/_nodes/_all/none").json()["nodes"].values()
    assert (node["version"], node["build_type"]) == (EIGHT, "docker")
    assert project.call("GET", "/books/_source/1").json() == {"title": "Emma"}
    assert project.read() == text.replace(SEVEN, EIGHT).replace('      node.max_local_storage_nodes: "1"\n', "")
    project.assert_up_changes_nothing()
