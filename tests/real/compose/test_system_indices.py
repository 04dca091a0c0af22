"""Test that rebuilds the system indices of one node with the image's demo security, which has default passwords."""

import asyncio
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from shardlift.model.system_indices import DEFAULT_INIT
from tests.support.compose import images
from tests.support.compose.examples import DASHBOARDS_SERVICE, NEW, OLD, OPENSEARCH
from tests.support.compose.projects import NAME, SampleProject, make_unverified_ssl_context
from tests.support.engine import old_system_indices as old
from tests.support.engine.secured import ADMIN

RENAMED = ".shop_accounts"
INDICES = (RENAMED, old.SAVED_OBJECTS, old.MONITORS)
DEMO_USER = ("readall", "readall")
PROJECT = f"""\
services:
  search:
    image: {OPENSEARCH}:${{VERSION}}
    env_file: node.env
    environment:
      - discovery.type=single-node
      - path.repo=/tmp/snapshots
      - plugins.security.config_index_name={RENAMED}
      - OPENSEARCH_JAVA_OPTS=-Xms512m -Xmx512m -XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch
      - OPENSEARCH_INITIAL_ADMIN_PASSWORD={ADMIN[1]}
    volumes:
      - ./data:/usr/share/opensearch/data
{DASHBOARDS_SERVICE}"""
REINDEX = ("reindex", NAME, "--for", NEW, "--system-indices")


@contextmanager
def open_admin_client(project: SampleProject, certificate: Path) -> Iterator[httpx.Client]:
    tls = make_unverified_ssl_context()
    tls.load_cert_chain(certificate)
    url = project.find_url()
    with project.docker.join_container_network(), httpx.Client(base_url=url, verify=tls, timeout=150) as client:
        yield client


def list_refused_for(project: SampleProject, name: str, command: tuple[str, ...] = REINDEX) -> set[str]:
    """Return the indices whose remedy contains the name of this option, setting or command."""
    code, output = project.try_run(*command, "--check", "--json")
    assert code == 3
    plan, _ = json.JSONDecoder().raw_decode(output[output.index("{") :])
    return {finding["subject"] for finding in plan["findings"] if name in finding["remedy"]}


def test_system_indices_are_rebuilt_once_the_remedies_are_applied(
    project: SampleProject, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.run(old.create_old_data(project.directory / "data", RENAMED))
    subprocess.run(["chown", "-R", "1000:1000", project.directory / "data"], check=True)
    images.build_engine(project.docker, f"opensearch:{OLD}")
    images.build_dashboards(project.docker, "opensearch-dashboards", OLD)
    project.write({"compose.yaml": PROJECT, ".env": f"VERSION={OLD}\n", "node.env": ""})
    project.scheme = "https"
    project.start_services()
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    project.adopt("--user", ADMIN[0])
    assert list_refused_for(project, "--client-cert") == set(INDICES)

    certificate = tmp_path / "admin.pem"
    certificate.write_text(
        project.run_compose("exec", "-T", "search", "awk", "1", "config/kirk.pem", "config/kirk-key.pem")
    )
    monkeypatch.delenv("SHARDLIFT_CLUSTER_PASSWORD")
    project.adopt("--client-cert", str(certificate))
    assert list_refused_for(project, "--system-indices", REINDEX[:-1]) >= {RENAMED, old.MONITORS}
    assert list_refused_for(project, DEFAULT_INIT) == {RENAMED}
    project.write({"node.env": f"{DEFAULT_INIT}=false\n"})
    project.start_services()
    project.write({"node.env": ""})  # the next container would have the setting again
    assert list_refused_for(project, DEFAULT_INIT) == {RENAMED}
    project.write({"node.env": f"{DEFAULT_INIT}=false\n"})

    with open_admin_client(project, certificate) as root:
        old.add_analyst(root)
        root.delete(f"{old.SECURITY_API}/internalusers/{DEMO_USER[0]}").raise_for_status()
        root.put("/_snapshot/own", json={"type": "fs", "settings": {"location": "/tmp/snapshots"}}).raise_for_status()
        before = {index: old.read_index(root, index) for index in INDICES}
    project.run("snapshot", "create", NAME)
    dashboards = project.inspect("dashboards")

    project.run(*REINDEX, "--yes")

    with open_admin_client(project, certificate) as root:
        assert {index: old.read_index(root, index) for index in INDICES} == before
        assert {old.read_creation_version(root, index) for index in INDICES} == {OLD}
        assert root.get("/*rebuilt*,*shardlift*?expand_wildcards=all").json() == {}
        root.put(f"{old.SECURITY_API}/tenants/later", json={"description": "new"}).raise_for_status()
    assert [project.request("GET", "/", login=account).status_code for account in (old.ANALYST, DEMO_USER)] == [
        200,
        401,
    ]
    assert not project.request("GET", f"/{RENAMED}/_doc/internalusers").is_success
    restarted = project.inspect("dashboards")
    assert (restarted["Id"], restarted["State"]["Running"]) == (dashboards["Id"], True)
    assert restarted["State"]["StartedAt"] != dashboards["State"]["StartedAt"]
    project.assert_no_leftovers()
