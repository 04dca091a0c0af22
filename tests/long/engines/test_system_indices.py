"""Tests for `--system-indices` on three secured nodes with systemd, whose indices were created by OpenSearch 1.

The tests share one cluster, and restore the old indices from a snapshot. The last one upgrades it.
"""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from shardlift.model.system_indices import DEFAULT_INIT
from shardlift.reindex.system_indices.rebuilder import RebuildStep
from tests.support.engine import old_system_indices as old
from tests.support.engine.old_system_indices import MONITORS, SAVED_OBJECTS, SECURITY
from tests.support.engine.server import generate_traffic
from tests.support.real_hosts.system_index_site import INDICES, TARGET, URLS, SystemIndexSite, run_site
from tests.support.real_hosts.upgrades import fetch_node_versions, wait_for_host_cleanup

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SystemIndexSite]:
    with run_site(tmp_path_factory.mktemp("site")) as site:
        apply_default_init_remedy(site)
        yield site


@pytest.fixture
def site(shared_site: SystemIndexSite) -> Iterator[SystemIndexSite]:
    shared_site.restore_old_indices()
    shared_site.server.start()
    try:
        with shared_site.watch_default_password():
            yield shared_site
    finally:
        shared_site.server.kill()


def apply_default_init_remedy(site: SystemIndexSite) -> None:
    assert [entry["subject"] for entry in site.list_findings()] == [SECURITY]
    for host in site.books.hosts:
        site.books.rack.run(host, f"sudo sed -i /{DEFAULT_INIT}/d /etc/opensearch/opensearch.yml")
    (finding,) = site.list_findings()  # the running processes still have the setting
    site.run(*finding["commands"][0].split()[1:])
    assert site.list_findings() == []


def test_allow_default_init_securityindex_is_detected_in_systemd_environment(site: SystemIndexSite) -> None:
    rack, directory = site.books.rack, "/etc/systemd/system/opensearch.service.d"
    start = rack.run("h3", "systemctl cat opensearch | grep ^ExecStart=").strip()
    drop_in = f"[Service]\nEnvironment=MORE=-E{DEFAULT_INIT}=true\nExecStart=\n{start} $MORE\n"
    rack.run("h3", f"sudo mkdir -p {directory} && sudo tee {directory}/more.conf", drop_in.encode())
    for command in ("true", "systemctl daemon-reload", "systemctl stop opensearch", f"rm {directory}/more.conf"):
        rack.run("h3", f"sudo {command}")
        site.start_nodes("h3")
        assert [(finding["subject"], finding["evidence"][:3]) for finding in site.list_findings()] == [
            (SECURITY, "h3:")
        ]
    rack.run("h3", "sudo systemctl daemon-reload && sudo systemctl stop opensearch")
    site.start_nodes("h3")
    assert site.list_findings() == []


def test_system_index_rebuild_resumes_after_server_crash_at_each_step(site: SystemIndexSite) -> None:
    operation = site.start_rebuild(SECURITY, RebuildStep.BLOCKED)
    for step in list(RebuildStep)[1:]:
        site.server.kill()
        if step is RebuildStep.CREATED:  # the delete request arrived, but the create request did not
            site.root.delete(f"/{SECURITY}").raise_for_status()
            site.run("masterkey", "rotate")
        if step is not RebuildStep.CREATED:  # no change may be acknowledged and then lost
            assert not site.root.put(f"/{SECURITY}/_doc/other", json={}).is_success
        site.assert_logins()
        site.server.pause_after(SECURITY, step)
        site.server.start()
        site.server.wait_until_paused()
    site.server.kill()
    site.server.start()
    assert site.wait_for(operation) == "SUCCESS"
    site.assert_rebuilt()


def test_rebuild_survives_killed_master_after_each_step(site: SystemIndexSite) -> None:
    """A missing node stops the rebuild before the deletion. Afterwards, each node restarts while the rebuild waits."""
    operation = site.start_rebuild(SECURITY, RebuildStep.BLOCKED)
    host = site.kill_master()
    site.server.resume()
    assert site.wait_for(operation) == "FAILED"
    site.start_nodes(host)
    assert old.read_index(site.root, SECURITY) == site.expected[SECURITY]

    operation = site.start_rebuild(SECURITY, RebuildStep.SAVED)
    for step in list(RebuildStep)[2:]:
        site.start_nodes(site.kill_master())
        site.server.pause_after(SECURITY, step)
        site.server.resume()
        site.server.wait_until_paused()
    host = site.kill_master()
    site.server.resume()
    site.start_nodes(host)
    site.wait_for(operation)  # later indices are refused if their turn comes while the node is down
    site.rebuild()
    site.assert_rebuilt()


def test_security_index_rebuild_resumes_after_full_outage_and_cluster_readoption(site: SystemIndexSite) -> None:
    site.start_rebuild(SECURITY, RebuildStep.SAVED)
    site.server.kill()
    site.root.delete(f"/{SECURITY}").raise_for_status()
    for host in site.books.hosts:
        site.kill_node(host)
    site.start_nodes(*site.books.hosts)
    assert site.books.request("GET", "/").status_code == 503
    site.run("cluster", "forget", "books")
    site.adopt()
    site.rebuild()
    site.assert_rebuilt()


def test_rebuild_keeps_documents_written_by_plugin_after_index_deletion(site: SystemIndexSite) -> None:
    """One stand-in writes continuously, and recreates its index with dynamic mappings. Another writes to an alias."""
    acknowledged, stop, has_written = {}, Event(), Event()

    def write_monitors() -> None:
        while not stop.wait(0.02):
            key, source = f"plugin-{len(acknowledged)}", {"name": "heap"}
            if site.root.put(f"/{MONITORS}/_doc/{key}", json=source).is_success:
                acknowledged[key] = (None, source)
                has_written.set()

    operation = site.start_rebuild(MONITORS, RebuildStep.SAVED)
    site.server.kill()
    site.root.delete(f"/{MONITORS}").raise_for_status()
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write_monitors)
        try:
            assert has_written.wait(120)
            site.server.pause_after(SAVED_OBJECTS, RebuildStep.SAVED)
            site.server.start()
            site.server.wait_until_paused()
        finally:
            stop.set()
        writer.result()
    site.server.kill()
    site.root.delete(f"/{SAVED_OBJECTS}").raise_for_status()
    site.root.put("/.kibana/_doc/new", json={"title": "New"}).raise_for_status()
    site.server.start()
    assert site.wait_for(operation) == "SUCCESS"
    site.root.post(f"/{MONITORS}/_refresh").raise_for_status()
    site.assert_rebuilt({MONITORS: acknowledged, SAVED_OBJECTS: {"new": (None, {"title": "New"})}})


async def test_system_index_rebuild_under_load_allows_upgrade_to_opensearch_3(site: SystemIndexSite) -> None:
    site.root.put("/books?wait_for_active_shards=all").raise_for_status()
    refusal = json.loads(site.run("check", "books", "--to", TARGET, "--json", code=3))
    (remedy,) = (finding["commands"][0] for finding in refusal["findings"] if finding["subject"] == SECURITY)
    async with generate_traffic(URLS, site.books.ca):
        await asyncio.to_thread(site.run, *remedy.split()[1:], "--yes", "--no-canary", "--no-rehearse")
        await wait_for_host_cleanup(site.books.rack)
    assert fetch_node_versions(site.books) == [TARGET] * 3
    for index in INDICES:
        assert old.read_documents(site.root, index) == site.expected[index]["documents"]
    site.assert_logins()
