"""The deprecation logs of real nodes in containers: on the console as text or JSON, and in a file."""

import pytest

from tests.support.compose import images
from tests.support.compose.examples import NEW
from tests.support.compose.projects import NAME
from tests.support.compose.vendor_projects import EIGHT, NINE, start_demo_security_node, write_elasticsearch_project
from tests.support.engine.deprecated_requests import RULE, SEARCH, list_reported_fields
from tests.support.engine.secured import ADMIN


def search_and_check(project, target):
    """Return the lines of the finding that a deprecated search adds to the check."""

    def check():
        findings = project.run_json("check", NAME, "--to", target, "--downtime")["findings"]
        return [finding for finding in findings if finding["rule"] == RULE]

    assert check() == []
    with project.open_client() as client:
        client.post("/_search", json=SEARCH, headers={"X-Opaque-Id": "billing"}).raise_for_status()
    (finding,) = check()
    return finding["details"]


@pytest.mark.parametrize("style", ["console", "file"])
def test_elasticsearch_log_has_fields_and_client(project, style):
    for version in (EIGHT, NINE):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
    write_elasticsearch_project(project, EIGHT, {"ES_LOG_STYLE": style, "xpack.security.enabled": "false"})
    project.start_services()
    project.adopt()

    details = search_and_check(project, NINE)

    assert list_reported_fields(details) == ["from", "include", "to"]
    assert all(line.endswith("UTC, from billing)") for line in details)


def test_opensearch_console_has_no_noise_from_shardlift_or_security_plugin(project, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    start_demo_security_node(project)
    project.adopt("--user", ADMIN[0])

    assert list_reported_fields(search_and_check(project, NEW)) == ["include"]
