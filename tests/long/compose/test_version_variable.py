"""Tests of when an upgrade updates the Compose version variable, with real Docker and the fake engine."""

import re

from tests.support.compose.examples import (
    FAKE,
    FAKE_NEW,
    FAKE_OLD,
    define_idle_service,
    start_fake_node,
    write_fake_node,
)
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.refusals import CHECK, describe_warnings

UPGRADE = ("upgrade", *CHECK[1:], "--watch")
_SETUP = f"  setup:\n    image: {FAKE}:${{VERSION}}\n    entrypoint: ['true']\n"


def test_version_variable_is_updated_despite_labels_and_setup_job(project: SampleProject) -> None:
    service_options = "    env_file: .env\n    labels:\n      version: v${VERSION}\n"
    service_options += "    depends_on: {setup: {condition: service_completed_successfully}}\n"
    start_fake_node(project, service_options + _SETUP + define_idle_service("app", "env_file: .env"))
    files, text, app = project.record_files(), project.read(), project.inspect("app")["Id"]
    project.adopt()

    printed = project.run(*UPGRADE)

    assert "app, setup" in printed
    assert (project.read(), project.read(".env")) == (text, f"VERSION={FAKE_NEW}\n")
    node = project.inspect("search")
    assert (node["Config"]["Labels"]["version"], project.inspect("app")["Id"]) == (f"v{FAKE_NEW}", app)
    assert "docker compose up -d --no-deps setup" in printed
    project.run_compose("up", "-d", "--no-deps", "setup")
    project.run_compose("up", "-d")
    assert project.inspect("search")["State"]["StartedAt"] == node["State"]["StartedAt"]
    project.run("task", "rollback", NAME, "--yes", "--watch")
    assert (project.list_versions(), project.record_files()) == ([FAKE_OLD], files)
    project.assert_no_leftovers()


def test_version_variable_is_unchanged_if_other_service_uses_it(project: SampleProject, wording) -> None:
    start_fake_node(project, define_idle_service("shipper", "environment: [TAG=$VERSION]"))
    text, started = project.read(), project.inspect("shipper")["State"]["StartedAt"]
    project.adopt()
    assert describe_warnings(project) == wording

    printed = project.run(*UPGRADE, "--no-rehearse")

    assert "shipper" in printed
    assert (project.read(), project.read(".env")) == (text.replace("${VERSION}", FAKE_NEW), f"VERSION={FAKE_OLD}\n")
    project.assert_compose_up_is_noop()
    assert project.inspect("shipper")["State"]["StartedAt"] == started
    node = project.inspect("search")["Id"]
    for step in ({".env": re.findall(r"set (\S+) first", printed)[0]}, {"compose.yaml": text}):
        project.write(step)
        project.run_compose("up", "-d")
        assert project.inspect("search")["Id"] == node


def test_stopped_and_inactive_services_prevent_variable_update(project: SampleProject, wording) -> None:
    image = f"    image: {FAKE}:${{VERSION}}\n"
    stopped = f"  stopped:\n{image}    restart: always\n    entrypoint: [sh, -c, 'trap exit TERM; sleep 9999 & wait']\n"
    start_fake_node(project, f"{stopped}  optional:\n{image}    profiles: [extra]\n")
    project.run_compose("stop", "stopped")
    project.adopt()
    assert describe_warnings(project) == wording
    project.replace("    profiles:", "    env_file: missing.env\n    profiles:")
    assert describe_warnings(project) == wording


def test_version_variable_is_unchanged_if_used_in_volume_name(project: SampleProject) -> None:
    write_fake_node(project)
    project.write({"compose.yaml": project.read() + "    name: data-${VERSION}\n"})
    project.start_services()
    project.adopt()

    assert "volumes.data" in project.run(*UPGRADE, "--no-rehearse")

    assert project.read(".env") == f"VERSION={FAKE_OLD}\n"
    project.assert_compose_up_is_noop()
