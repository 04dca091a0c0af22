"""Tests of how the entrypoint scripts of vendor images affect the checks and container shutdown."""

from __future__ import annotations

import re
import subprocess

import pytest

from shardlift.hosts.compose.container_files import check_node_files
from shardlift.hosts.compose.dashboards_checks import check_dashboards_files, check_dashboards_user
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.services import Services
from shardlift.hosts.local.this_machine import ThisMachine
from shardlift.model import Finding, Severity, Version
from shardlift.model.access import ComposeNode, ComposeProject
from tests.support.compose import images
from tests.support.compose.examples import FAKE_OLD, SECRET, THREE, start_fake_node, write_fake_node
from tests.support.compose.projects import NAME, Project
from tests.support.compose.vendor_projects import EIGHT, SEVEN, start_fake_demo_cluster, write_single_elasticsearch

_BEHIND_INIT = """\
      - TINI:/tini:ro
    entrypoint: [/tini, --, bash, -c, "./opensearch-docker-entrypoint.sh; echo $$? >/audit/exit-code"]
"""


def open_services(project: Project) -> Services:
    place = ComposeProject(str(project.directory), name=NAME, files=(str(project.directory / "compose.yaml"),))
    return Services(Docker(ThisMachine(), place), str(project.home), images.HELPER)


def run_inside(project: Project, service: str, script: str) -> str:
    return project.docker.run("exec", f"{NAME}-{service}-1", "sh", "-c", script)


async def list_lost_files(project: Project, engine: str) -> str:
    services, home = open_services(project), f"/usr/share/{engine}"
    node = ComposeNode("search", 9200, home, f"{home}/config", (f"{home}/data",), "1000:1000")
    finding = await check_node_files(services, await services.project.load(), node, await services.require("search"))
    return finding.evidence if finding else ""


async def check_web_files(project: Project) -> Finding | None:
    services = open_services(project)
    return await check_dashboards_files(services, await services.project.load(), await services.require("web"))


def start_web(project: Project, product: str, version: str, more: str = "") -> None:
    images.build_dashboards(project.docker, product, version)
    project.write(
        {"compose.yaml": f"services:\n  web:\n    image: {images.name_repository(product)}:{version}\n{more}"}
    )
    project.compose("up", "-d")
    run_inside(project, "web", "until test -e data/uuid; do sleep 0.2; done")


@pytest.mark.parametrize("version", ["2.4.0", "2.9.0", FAKE_OLD], ids=["trap", "no exec", "shell behind init"])
async def test_the_engine_gets_sigterm_and_is_not_restarted(project: Project, version: str) -> None:
    has_init = version == FAKE_OLD
    write_fake_node(project, _BEHIND_INIT.replace("TINI", str(images.find_tini())) if has_init else "")
    images.build_fake_engine(project.docker, f"opensearch:{version}")
    project.write({".env": f"VERSION={version}\n"})
    project.up()

    stopped = await open_services(project).stop("search", 20)

    container = project.inspect("search")
    assert (stopped.killed, container["State"]["Status"], container["RestartCount"]) == (False, "exited", 0)
    assert not has_init or project.read("audit/exit-code") == "143\n"


async def test_only_unchanged_demo_files_are_written_again(project: Project) -> None:
    project.write({"demo.env": f"OPENSEARCH_INITIAL_ADMIN_PASSWORD={SECRET}\n"})
    start_fake_node(project, "    env_file: demo.env\n")
    assert await list_lost_files(project, "opensearch") == ""

    run_inside(project, "search", "echo 'path.repo: /backups' >>config/opensearch.yml; echo own >config/root-ca.pem")

    assert re.findall(r"\S+\.\w+", await list_lost_files(project, "opensearch")) == ["opensearch.yml", "root-ca.pem"]


async def test_the_installer_writes_no_certificates_for_mounted_settings_that_it_has_edited(project: Project) -> None:
    project.write({"demo.env": f"OPENSEARCH_INITIAL_ADMIN_PASSWORD={SECRET}\n", "own.yml": "network.host: 0.0.0.0\n"})
    (project.directory / "own.yml").chmod(0o666)
    start_fake_node(project, "      - ./own.yml:/usr/share/opensearch/config/opensearch.yml\n    env_file: demo.env\n")

    assert "esnode.pem" in await list_lost_files(project, "opensearch")


def test_a_different_demo_ca_requires_a_full_cluster_restart(project: Project) -> None:
    images.build_fake_engine(project.docker, f"opensearch:{FAKE_OLD}")
    start_fake_demo_cluster(project, "2.9.0")
    project.adopt()
    starts, upgrade = project.list_starts(), ("upgrade", NAME, "--to", FAKE_OLD, "--no-rehearse", "--watch")

    assert "different demo CA" in project.run(*upgrade, "--no-canary", code=3)

    assert project.list_starts() == starts
    project.run(*upgrade, "--downtime")
    assert project.list_versions() == [FAKE_OLD] * len(THREE)


async def test_a_keystore_that_root_has_written_for_the_bootstrap_password_is_not_lost(project: Project) -> None:
    images.build_minimal_engine(project.docker, f"elasticsearch:{SEVEN}")
    write_single_elasticsearch(project, SEVEN, {"ELASTIC_PASSWORD_FILE": "/password", "ES_LOG_STYLE": "file"})
    project.replace("    volumes:\n", "    volumes:\n      - ./password:/password:ro\n")
    project.write({"password": SECRET})
    (project.directory / "password").chmod(0o600)
    project.up()
    assert await list_lost_files(project, "elasticsearch") == ""

    run_inside(project, "search", "echo own | elasticsearch-keystore add --stdin s3.client.default.access_key")

    assert await list_lost_files(project, "elasticsearch") == "elasticsearch.keystore"


async def test_the_certificates_of_the_security_auto_configuration_would_be_lost(project: Project) -> None:
    images.build_minimal_engine(project.docker, f"elasticsearch:{EIGHT}")
    write_single_elasticsearch(project, EIGHT, {})
    project.compose("up", "-d")
    project.wait_for(lambda: "certs/http.p12" in run_inside(project, "search", "sleep 2; cat config/elasticsearch.yml"))

    assert "certs/http.p12" in await list_lost_files(project, "elasticsearch")


async def test_the_remedy_keeps_the_enrollment_of_kibana(project: Project) -> None:
    start_web(project, "kibana", EIGHT)
    assert await check_web_files(project) is None
    enroll = "echo 'elasticsearch.serviceAccountToken: own' >>config/kibana.yml"
    run_inside(project, "web", f"{enroll}; echo own | tee data/ca_1.crt config/kibana.keystore")

    finding = await check_web_files(project)

    assert finding is not None
    assert finding.severity is Severity.BLOCK
    assert re.findall(r"\w+\.\w+", finding.evidence) == ["kibana.keystore", "kibana.yml", "ca_1.crt"]
    steps = re.findall(r"run `(.*?)`, add the volume `(.*?)`", finding.remedy)
    for command, _ in steps:
        subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)  # noqa: ASYNC221
    start_web(project, "kibana", EIGHT, f"    volumes: {[volume for _, volume in steps]}\n")
    assert await check_web_files(project) is None
    assert run_inside(project, "web", "cat config/kibana.* data/*.crt").count("own") == 3


async def test_dashboards_without_security_rewrites_its_settings(project: Project) -> None:
    start_web(
        project, "opensearch-dashboards", FAKE_OLD, "    environment: [DISABLE_SECURITY_DASHBOARDS_PLUGIN=true]\n"
    )
    assert await check_web_files(project) is None

    run_inside(project, "web", "echo 'server.name: own' >>config/opensearch_dashboards.yml; mkdir plugins/maps")

    finding = await check_web_files(project)
    assert finding is not None
    assert re.fullmatch(r"the plugin maps\W.*opensearch_dashboards.yml", finding.evidence)


@pytest.mark.parametrize(
    ("variable", "settings", "blocks"),
    [
        ("ELASTICSEARCH_USERNAME=elastic", "", True),
        ("LOGIN=elastic", "elasticsearch:\n  username: ${LOGIN}", True),
        ("ELASTICSEARCH_USERNAME=kibana_system", "elasticsearch.username: elastic", False),
    ],
    ids=["variable", "file", "overridden"],
)
async def test_kibana_8_rejects_the_user_elastic(
    project: Project, variable: str, settings: str, *, blocks: bool
) -> None:
    start_web(project, "kibana", SEVEN, f"    environment: [{variable}]\n")
    run_inside(project, "web", f"echo '{settings}' >>config/kibana.yml")
    services = open_services(project)
    container = await services.require("web")

    assert await check_dashboards_user(services, container, Version.parse(SEVEN)) is None
    finding = await check_dashboards_user(services, container, Version.parse(EIGHT))
    assert (finding and finding.severity) == (Severity.BLOCK if blocks else None)
