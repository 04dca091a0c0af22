"""Tests that a task applies no pending Compose edits and leaves nothing for `up -d` to repair.

They use real Docker and the fake engine.
"""

from pathlib import Path

import pytest

from tests.support.compose.docker_engine import SSH_HOST
from tests.support.compose.examples import (
    DASHBOARDS_SERVICE,
    FAKE_NEW,
    FAKE_OLD,
    define_idle_service,
    start_fake_node,
    start_three_nodes,
    write_fake_node,
)
from tests.support.compose.images import HELPER, build_dashboards
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.wrapped_docker import WrappedDocker

CHECK = ("check", NAME, "--to", FAKE_NEW, "--downtime")
UPGRADE = ("upgrade", *CHECK[1:], "--no-rehearse", "--watch")
ROLLBACK = ("task", "rollback", NAME, "--yes", "--no-rehearse", "--watch")
_PASSWORD = 'it\'s $ecret; "really"'
_PROXY = define_idle_service("proxy", "network_mode: service:search", "environment: [MODE=old]")


def assert_node_reachable(project: SampleProject, service: str) -> None:
    project.run_compose("exec", "-T", service, "bash", "-c", ": </dev/tcp/127.0.0.1/9200")


def test_shell_variables_block_upgrade_until_stored(project: SampleProject, monkeypatch: pytest.MonkeyPatch) -> None:
    variables = {"DASH_PASSWORD": _PASSWORD, "DOCKER_BIND": "127.0.0.1"}
    lines = '      OPENSEARCH_PASSWORD: ${DASH_PASSWORD}\n    ports: ["${DOCKER_BIND}:5601:5601"]\n'
    ssh = ("--ssh", f"ops@{SSH_HOST}")
    with monkeypatch.context() as shell:
        for name, value in variables.items():
            shell.setenv(name, value)
        start_fake_node(project, DASHBOARDS_SERVICE + lines)
        project.adopt()
        options = "--compose-env DASH_PASSWORD --compose-env DOCKER_BIND"
        printed = project.assert_refused(options, *UPGRADE)
        with project.docker.join_container_network():
            project.adopt(*ssh, *options.split())

    for args, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        with project.docker.join_container_network():
            printed += project.run(*args)
        assert project.get_tag("dashboards") == version
        assert f"OPENSEARCH_PASSWORD={_PASSWORD}" in project.inspect("dashboards")["Config"]["Env"]
        assert project.docker.run("port", f"{NAME}-dashboards-1").split()[-1] == "127.0.0.1:5601"
        stored = (file for root in (project.home, project.docker.home / "ops") for file in root.rglob("*"))
        assert [file for file in stored if file.is_file() and b"ecret; " in file.read_bytes()] == []
    assert "ecret; " not in printed


def test_keystore_in_dashboards_container_blocks_upgrade(project: SampleProject) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE)
    project.run_compose("exec", "-T", "dashboards", "touch", "config/opensearch_dashboards.keystore")
    project.adopt()
    project.assert_refused("opensearch_dashboards.keystore", *UPGRADE)


def test_profiles_are_detected_and_missing_variable_is_reported(
    project: SampleProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = (
        define_idle_service("db", "profiles: [prod]"),
        define_idle_service("app", "depends_on: [db]", "environment: ['KEY=${SMTP_PASSWORD:?}']"),
        define_idle_service("debugger", "profiles: [debug]", "env_file: missing.env"),
        define_idle_service("dashboards"),  # such as Grafana
    )
    monkeypatch.setenv("COMPOSE_PROFILES", "prod")
    monkeypatch.setenv("SMTP_PASSWORD", "x")
    start_fake_node(project, "".join(services))
    project.adopt()
    project.assert_refused("--compose-env SMTP_PASSWORD", *CHECK)
    project.write({".env": project.read(".env") + "SMTP_PASSWORD=x\n"})
    assert "dashboards" not in {finding.subject for finding in project.list_findings(*CHECK)}

    project.run(*UPGRADE)

    assert FAKE_NEW in project.read(".env")
    assert "debugger" not in project.run_compose("ps", "--all")
    project.assert_compose_up_is_noop()


def test_sidecars_are_reattached_after_each_task(project: SampleProject) -> None:
    services = (
        _PROXY,
        define_idle_service("chained", "network_mode: service:proxy"),
        define_idle_service("named", f"network_mode: container:{NAME}-search-1", "depends_on: [search]"),
        define_idle_service("profiler", "pid: service:search"),
        define_idle_service("backup", "volumes_from: ['search:ro']"),
        define_idle_service("client", "depends_on: [search]"),
        DASHBOARDS_SERVICE.replace("//search", "//localhost") + "    network_mode: service:search\n",
    )
    start_fake_node(project, "".join(services))
    client = project.inspect("client")["State"]["StartedAt"]
    project.run_compose("exec", "-T", "proxy", "touch", "/etc/own.conf")
    project.docker.run("run", "-d", "--name=stranger", f"--network=container:{NAME}-search-1", HELPER, "sleep", "9999")
    project.adopt()
    printed = project.run(*CHECK)
    assert [text for text in ("/etc/own.conf", "stranger") if text not in printed] == []

    for args in (("restart", NAME, "--downtime", "--watch"), UPGRADE, ROLLBACK):
        project.run(*args)
        for service in ("proxy", "chained", "named", "dashboards"):
            assert_node_reachable(project, service)
        project.assert_compose_up_is_noop()
    assert project.inspect("client")["State"]["StartedAt"] == client
    project.assert_no_leftovers()


def test_unapplied_compose_file_change_blocks_upgrade_and_rollback(project: SampleProject) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE + _PROXY)
    project.adopt()
    for args, version in ((UPGRADE, FAKE_NEW), (ROLLBACK, FAKE_OLD)):
        for service in ("search", "proxy", "dashboards"):
            plain, edited = f"  {service}:\n", f"  {service}:\n    labels: [edited=yes]\n"
            project.replace(plain, edited)
            project.assert_refused(f"--force-recreate {service}", *args)
            project.replace(edited, plain)
        project.run(*args)
        assert project.list_versions() == [version]


@pytest.mark.parametrize(
    ("service", "call"), [("search", "stop"), ("search", "up:--detach"), ("proxy", "stop"), ("dashboards", "stop")]
)
def test_compose_edit_during_task_is_not_applied_automatically(
    project: SampleProject, service: str, call: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start_fake_node(project, DASHBOARDS_SERVICE + _PROXY)
    docker = WrappedDocker(project)
    docker.install(monkeypatch)
    project.adopt()
    docker.pause_before_call(call)
    process = project.start_command(*UPGRADE, output=tmp_path / "output")
    project.wait_for(lambda: docker.has_triggered)
    project.replace(f"  {service}:\n", f"  {service}:\n    labels: [edited=yes]\n")
    docker.repair()

    code, printed = process.wait(600), (tmp_path / "output").read_text()

    print(printed)
    assert code == 1
    assert "labels.edited" in printed
    assert f"--force-recreate {service}" in " ".join(printed.split())
    assert project.is_serving() == (call == "stop")
    if call == "stop":
        assert "edited" not in project.inspect(service)["Config"]["Labels"]
    project.run_suggested_command(" ".join(printed.split()))
    project.wait_for(lambda: call != "stop" or project.is_serving())
    project.run("task", "retry", NAME, "--watch")
    assert "edited" in project.inspect(service)["Config"]["Labels"]
    assert_node_reachable(project, "proxy")
    project.assert_compose_up_is_noop()


def test_rejecting_canary_reattaches_sidecars_and_does_not_recreate_dashboards(project: SampleProject) -> None:
    for version in (FAKE_OLD, FAKE_NEW):
        build_dashboards(project.docker, "opensearch-dashboards", version)
    extra_services = DASHBOARDS_SERVICE.replace("[search]", "[one]").replace("//search", "//one")
    extra_services += "".join(
        define_idle_service(f"{name}-pid", f"pid: service:{name}") for name in ("one", "two", "three")
    )
    start_three_nodes(project, fake=True, more=extra_services)
    project.adopt()
    container = project.inspect("dashboards")["Id"]
    with project.run_server():
        canary = project.upgrade_canary(FAKE_NEW, "--no-rehearse")
        assert project.inspect(f"{canary}-pid")["State"]["Running"]
        project.replace("  dashboards:\n", "  dashboards:\n    labels: [edited=yes]\n")
        project.run("task", "reject", NAME, "--watch")
        project.wait_for(project.is_idle)
    assert project.inspect("dashboards")["Id"] == container
    project.replace("    labels: [edited=yes]\n", "")
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()


def test_new_container_gets_inline_configs_and_secrets(project: SampleProject, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("API_TOKEN", "token-value")
    write_fake_node(project, "    configs: [{source: fails, target: /etc/fake-engine-fails}]\n    secrets: [token]\n")
    sources = f"configs:\n  fails:\n    content: {FAKE_NEW}\nsecrets:\n  token:\n    environment: API_TOKEN\n"
    project.write({"compose.yaml": project.read() + sources})
    project.start_services()
    project.adopt()
    project.assert_refused("--compose-env API_TOKEN", *CHECK)
    project.adopt("--compose-env", "API_TOKEN")
    project.assert_refused("injected startup failure", *CHECK, "--rehearse")
    project.replace(f"content: {FAKE_NEW}", "content: never")
    project.run_suggested_command(project.assert_refused("/etc/fake-engine-fails", *CHECK))
    project.wait_until_serving()
    monkeypatch.delenv("API_TOKEN")

    project.run(*UPGRADE)

    files = ("/etc/fake-engine-fails", "/run/secrets/token")
    assert project.docker.run("exec", f"{NAME}-search-1", "cat", *files) == "nevertoken-value"
