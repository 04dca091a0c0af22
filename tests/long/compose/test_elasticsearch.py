"""Test of a major version upgrade of a real Elasticsearch node in a Compose project, after one by hand has failed."""

from tests.support.compose import images
from tests.support.compose.projects import SampleProject
from tests.support.compose.vendor_projects import EIGHT, SEVEN, assert_rehearsed, write_elasticsearch_project
from tests.support.diagnosis.operator import summarize_node
from tests.support.diagnosis.projects import diagnose_without_changes, make_project_operator, recreate_until_failure


def test_upgrade_keeps_documents_and_drops_removed_setting(project: SampleProject) -> None:
    for version in (SEVEN, EIGHT):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
    variables = {"xpack.security.enabled": "false", "ES_LOG_STYLE": "file", "node.max_local_storage_nodes": "1"}
    write_elasticsearch_project(project, SEVEN, variables)
    project.start_services()
    project.request("PUT", "/books/_doc/1", {"title": "Emma"}).raise_for_status()
    operator = make_project_operator(project)
    operator.assert_healthy()
    text = project.read()
    project.replace(SEVEN, EIGHT)
    recreate_until_failure(project)

    diagnosis = diagnose_without_changes(project)
    assert summarize_node(diagnosis["nodes"][0]) == ("back", f"elasticsearch:{SEVEN}", {"removed_setting"})
    assert_rehearsed(operator.follow(diagnosis["steps"]))

    (node,) = project.request("GET", "/_nodes/_all/none").json()["nodes"].values()
    assert (node["version"], node["build_type"]) == (EIGHT, "docker")
    assert project.request("GET", "/books/_source/1").json() == {"title": "Emma"}
    assert project.read() == text.replace(SEVEN, EIGHT).replace('      node.max_local_storage_nodes: "1"\n', "")
    project.assert_compose_up_is_noop()
