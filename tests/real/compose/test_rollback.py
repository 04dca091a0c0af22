"""Test that upgrades and rolls back a real, unnamed OpenSearch node with a Compose volume and a sidecar."""

from tests.support.compose.examples import NEW, OLD, SECRET, define_idle_service, start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.round_trip import upgrade_and_roll_back
from tests.support.engine.application import SampleApplication
from tests.support.engine.secured import UPGRADE_ACCOUNT


def test_application_works_after_compose_upgrade_and_rollback(
    project: SampleProject,
) -> None:
    start_opensearch(project, "data", define_idle_service("proxy", "network_mode: service:search"))
    app, text = SampleApplication(project.request), project.read()
    app.install()
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    check = project.run("check", NAME, "--to", NEW, "--downtime")
    assert f"-VERSION={OLD} +VERSION={NEW}" in check
    assert f".env: set VERSION={NEW}" in check
    assert "the Compose environment: remove compatibility.override_main_response_version" in check

    changed = upgrade_and_roll_back(project, OLD, NEW, app.check_features, app.check_features)

    assert changed == {
        ".env": f"# Not in Git\r\nVERSION={NEW}\r\nPASSWORD={SECRET}\r\n",
        "compose.yaml": text.replace("      - compatibility.override_main_response_version=false\n", ""),
    }
