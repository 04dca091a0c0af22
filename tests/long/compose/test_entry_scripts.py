"""Tests of how the entrypoint scripts of vendor images affect the checks and container shutdown."""

import re
import subprocess

import pytest

from shardlift.hosts.compose.container_files import check_node_files
from shardlift.hosts.compose.dashboards_checks import check_dashboards_files, check_dashboards_user
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.services import Services
from shardlift.hosts.local.local_host import LocalHost
from shardlift.model import Finding, Severity, Version
from shardlift.model.access import ComposeNode, ComposeProject
from tests.support.compose import images
from tests.support.compose.examples import FAKE_OLD, SECRET, THREE, start_fake_node, write_fake_node
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.vendor_projects import EIGHT, SEVEN, start_fake_demo_cluster, write_elasticsearch_project

_BEHIND_INIT = """\
      - TINI:/tini:ro
    entrypoint: [/tini, --, bash, -c, "./opensearch-docker-entrypoint.sh; echo $$? >/audit/exit-code"]
"""


def open_services(project: SampleProject) -> Services:
    compose_project = ComposeProject(
        str(project.directory), name=NAME, files=(str(project.directory / "compose.yaml"),)
    )
    return Services(Docker(LocalHost(), compose_project), str(project.home), images.HELPER)


def run_in_container(project: SampleProject, service: str, script: str) -> str:
    return project.docker.run("exec", f"{NAME}-{service}-1", "sh", "-c", script)


async def list_lost_files(project: SampleProject, engine: str) -> str:
    services, home = open_services(project), f"/usr/share/{engine}"
    node = ComposeNode("search", 9200, home, f"{home}/config", (f"{home}/data",), "1000:1000")
    finding = await check_node_files(
        services, await services.project.load(), node, await services.require_container("search")
    )
    return finding.evidence if finding else ""


async def check_web_files(project: SampleProject) -> Finding | None:
    services = open_services(project)
    return await check_dashboards_files(
        services, await services.project.load(), await services.require_container("web")
    )


def start_dashboards(project: SampleProject, product: str, version: str, more: str = "") -> None:
    images.build_dashboards(project.docker, product, version)
    project.write(
        {"compose.yaml": f"services:\n  web:\n    image: {images.format_repository_name(product)}:{version}\n{more}"}
    )
    project.run_compose("up", "-d")
    run_in_container(project, "web", "until test -e data/uuid; do sleep 0.2; done")


@pytest.mark.parametrize("version", ["2.4.0", "2.9.0", FAKE_OLD], ids=["trap", "no exec", "shell behind init"])
async def test_engine_receives_sigterm_and_is_not_restarted(project: SampleProject, version: str) -> None:
    has_init = version == FAKE_OLD
    write_fake_node(project, _BEHIND_INIT.replace("TINI", str(images.find_tini())) if has_init else "")
    images.build_fake_engine(project.docker, f"opensearch:{version}")
    project.write({".env": f"VERSION={version}\n"})
    project.start_services()

    stopped = await open_services(project).stop("search", 20)

    container = project.inspect("search")
    assert (stopped.killed, container["State"]["Status"], container["RestartCount"]) == (False, "exited", 0)
    assert not has_init or project.read("audit/exit-code") == "143\n"


async def test_only_modified_demo_files_are_reported_as_lost(project: SampleProject) -> None:
    project.write({"demo.env": f"OPENSEARCH_INITIAL_ADMIN_PASSWORD={SECRET}\n"})
    start_fake_node(project, "    env_file: demo.env\n")
    assert await list_lost_files(project, "opensearch") == ""

    run_in_container(
        project, "search", "echo 'path.repo: /backups' >>config/opensearch.yml; echo own >config/root-ca.pem"
    )

    assert re.findall(r"\S+\.\w+", await list_lost_files(project, "opensearch")) == ["opensearch.yml", "root-ca.pem"]


async def test_demo_certificates_are_reported_as_lost_with_mounted_settings(project: SampleProject) -> None:
    project.write({"demo.env": f"OPENSEARCH_INITIAL_ADMIN_PASSWORD={SECRET}\n", "own.yml": "network.host: 0.0.0.0\n"})
    (project.directory / "own.yml").chmod(0o666)
    start_fake_node(project, "      - ./own.yml:/usr/share/opensearch/config/opensearch.yml\n    env_file: demo.env\n")

    assert "esnode.pem" in await list_lost_files(project, "opensearch")


def test_different_demo_ca_requires_full_cluster_restart(project: SampleProject) -> None:
    images.build_fake_engine(project.docker, f"opensearch:{FAKE_OLD}")
    start_fake_demo_cluster(project, "2.9.0")
    project.adopt()
    starts, upgrade = project.list_start_times(), ("upgrade", NAME, "--to", FAKE_OLD, "--no-rehearse", "--watch")

    assert "different demo CA" in project.run(*upgrade, "--no-canary", code=3)

    assert project.list_start_times() == starts
    project.run(*upgrade, "--downtime")
    assert project.list_versions() == [FAKE_OLD] * len(THREE)


async def test_bootstrap_password_keystore_is_not_reported_as_lost(project: SampleProject) -> None:
    images.build_minimal_engine(project.docker, f"elasticsearch:{SEVEN}")
    write_elasticsearch_project(project, SEVEN, {"ELASTIC_PASSWORD_FILE": "/password", "ES_LOG_STYLE": "file"})
    project.replace("    volumes:\n", "    volumes:\n      - ./password:/password:ro\n")
    project.write({"password": SECRET})
    (project.directory / "password").chmod(0o600)
    project.start_services()
    assert await list_lost_files(project, "elasticsearch") == ""

    run_in_container(project, "search", "echo own | elasticsearch-keystore add --stdin s3.client.default.access_key")

    assert await list_lost_files(project, "elasticsearch") == "elasticsearch.keystore"


async def test_auto_configured_certificates_are_reported_as_lost(project: SampleProject) -> None:
    images.build_minimal_engine(project.docker, f"elasticsearch:{EIGHT}")
    write_elasticsearch_project(project, EIGHT, {})
    project.run_compose("up", "-d")
    project.wait_for(
        lambda: "certs/http.p12" in run_in_container(project, "search", "sleep 2; cat config/elasticsearch.yml")
    )

    assert "certs/http.p12" in await list_lost_files(project, "elasticsearch")


async def test_remedy_preserves_kibana_enrollment(project: SampleProject) -> None:
    start_dashboards(project, "kibana", EIGHT)
    assert await check_web_files(project) is None
    enroll = "echo 'elasticsearch.serviceAccountToken: own' >>config/kibana.yml"
    run_in_container(project, "web", f"{enroll}; echo own | tee data/ca_1.crt config/kibana.keystore")

    finding = await check_web_files(project)

    assert finding is not None
    assert finding.severity is Severity.BLOCK
    assert re.findall(r"\w+\.\w+", finding.evidence) == ["kibana.keystore", "kibana.yml", "ca_1.crt"]
    steps = re.findall(r"run `(.*?)`, add the volume `(.*?)`", finding.remedy)
    for command, _ in steps:
        subprocess.run(command.replace("sudo ", ""), shell=True, cwd=project.directory, check=True)  # noqa: ASYNC221
    start_dashboards(project, "kibana", EIGHT, f"    volumes: {[volume for _, volume in steps]}\n")
    assert await check_web_files(project) is None
    assert run_in_container(project, "web", "cat config/kibana.* data/*.crt").count("own") == 3


async def test_dashboards_check_ignores_settings_rewritten_by_entrypoint(project: SampleProject, wording) -> None:
    start_dashboards(
        project, "opensearch-dashboards", FAKE_OLD, "    environment: [DISABLE_SECURITY_DASHBOARDS_PLUGIN=true]\n"
    )
    assert await check_web_files(project) is None

    run_in_container(project, "web", "echo 'server.name: own' >>config/opensearch_dashboards.yml; mkdir plugins/maps")

    finding = await check_web_files(project)
    assert finding is not None
    assert finding.evidence == wording


@pytest.mark.parametrize(
    ("variable", "settings", "blocks"),
    [
        ("ELASTICSEARCH_USERNAME=elastic", "", True),
        ("LOGIN=elastic", "elasticsearch:\n  username: ${LOGIN}", True),
        ("ELASTICSEARCH_USERNAME=kibana_system", "elasticsearch.username: elastic", False),
    ],
    ids=["variable", "file", "overridden"],
)
async def test_elastic_user_blocks_upgrade_to_kibana_8(
    project: SampleProject, variable: str, settings: str, *, blocks: bool
) -> None:
    start_dashboards(project, "kibana", SEVEN, f"    environment: [{variable}]\n")
    run_in_container(project, "web", f"echo '{settings}' >>config/kibana.yml")
    services = open_services(project)
    container = await services.require_container("web")

    assert await check_dashboards_user(services, container, Version.parse(SEVEN)) is None
    finding = await check_dashboards_user(services, container, Version.parse(EIGHT))
    assert (finding and finding.severity) == (Severity.BLOCK if blocks else None)
