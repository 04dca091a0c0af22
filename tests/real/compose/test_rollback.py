"""Test that upgrades and rolls back a real, unnamed OpenSearch node with a Compose volume and a sidecar."""

from __future__ import annotations

from tests.support.compose.examples import NEW, OLD, SECRET, define_idle_service, start_opensearch
from tests.support.compose.projects import NAME, Project
from tests.support.compose.round_trip import upgrade_and_roll_back
from tests.support.engine.application import Application
from tests.support.engine.secured import LOGIN


def test_the_application_works_after_the_upgrade_and_the_rollback_of_an_unnamed_node_on_a_volume(
    project: Project,
) -> None:
    start_opensearch(project, "data", define_idle_service("proxy", "network_mode: service:search"))
    app, text = Application(project.call), project.read()
    app.install()
    project.adopt("--user", LOGIN[0])
    assert f"-VERSION={OLD} +VERSION={NEW}" in project.run("check", NAME, "--to", NEW, "--downtime")

    changed = upgrade_and_roll_back(project, OLD, NEW, app.check, app.check)

    assert changed == {
        ".env": f"# Not in Git\r\nVERSION={NEW}\r\nPASSWORD={SECRET}\r\n",
        "compose.yaml": text.replace("      - compatibility.override_main_response_version=false\n", ""),
    }
