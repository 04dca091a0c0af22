"""Tests that engines installed according to the vendors' documentation need no manual steps."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss.v1 import (
    CssClient,
    UpdateAzByInstanceTypeReq,
    UpdateAzByInstanceTypeRequest,
    UpgradeDetailRequest,
)

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts import archives
from tests.support.real_hosts.books import HOSTS, SPARE, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack, get_host_address
from tests.support.real_hosts.upgrades import (
    adopt_over_ssh,
    export_credentials,
    fetch_start_times,
    reset_host,
    wait_for_host_cleanup,
)

_FLAG = "-Dlog4j2.formatMsgNoLookups=true"
_LARGE_HEAP = "-Xms3g\n-Xmx3g\n-XX:TieredStopAtLevel=1\n"
_INSTALL_ELASTICSEARCH = f"""
set -e
echo 'deb [trusted=yes] file:/srv/share/repo-elastic ./' | sudo tee /etc/apt/sources.list.d/local.list
sudo apt-get -qq update
sudo apt-get -qqy install elasticsearch={archives.VERSION} </dev/null
{archives.DISCARD_GENERATED_SECURITY}
sudo tar -x --no-same-owner --no-overwrite-dir --exclude elasticsearch.service -C /etc/elasticsearch
sudo chgrp -R elasticsearch /etc/elasticsearch
sudo sed -i 's/^#ES_JAVA_OPTS=/ES_JAVA_OPTS="{_FLAG} -Dbooks.mark=own"/' /etc/default/elasticsearch
sudo systemctl enable -q --now --no-block elasticsearch
"""
# The rehearsal node logs its JVM arguments and the heap size that the JVM reports.
_READ_REHEARSAL_LOG = """
log=/var/lib/shardlift-host/rehearsal/out
until grep -qs 'heap size' $log || test -e /tmp/checked; do sleep 0.5; done
grep -e 'heap size' -e 'JVM arguments' $log
"""
_ZONES = dict(zip(HOSTS, "abc", strict=True))
_DOCUMENTS = 30


def test_rehearsal_reduces_heap_and_keeps_custom_java_options(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = BooksCluster(rack, tmp_path, "elasticsearch", archives.VERSION, hosts=("h1",))
    single_node_settings = {"discovery.seed_hosts": [get_host_address("h1")], "cluster.initial_master_nodes": ["h1"]}
    books.boot(saved=False)
    provision_cluster(
        books, partial(archives.install_with_script, _INSTALL_ELASTICSEARCH, more=single_node_settings), _LARGE_HEAP
    )
    assert books.request("GET", "/_cat/nodes?h=heap.max").text.strip() == "3gb"
    started = fetch_start_times(books)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    with ThreadPoolExecutor() as threads:
        reading = threads.submit(rack.run, "h1", "sudo sh", _READ_REHEARSAL_LOG.encode())
        try:
            output = run_cli_command(
                fast_home, "check", "books", "--to", archives.TARGET, "--downtime", "--rehearse", "--json"
            )
        finally:
            rack.run("h1", "touch /tmp/checked")
    assert "heap size [512mb]" in reading.result()
    assert "-Dbooks.mark=own" in reading.result()
    findings = [finding for finding in json.loads(output)["findings"] if finding["rule"] == "target_starts"]
    assert [finding for finding in findings if "will change" not in finding["reason"]] == []
    rack.run("h1", "test -s /run/shardlift-rehearsed-elasticsearch.service")
    assert fetch_start_times(books) == started


def install_in_zone(rack: Rack, host: str, certs: Path, java: str) -> None:
    settings = {"node.attr.zone": _ZONES[host], "cluster.routing.allocation.awareness.attributes": "zone"}
    install_opensearch_node(rack, host, certs, java, more=settings)


def connect_sdk(home: Path) -> CssClient:
    keys = json.loads(run_cli_command(home, "credentials", "--json"))
    credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
    url = json.loads((home / "serve.json").read_text())["url"]
    return CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()


def test_zone_migration_works_with_default_data_path(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = BooksCluster(rack, tmp_path)
    books.boot(saved=False)
    provision_cluster(books, install_in_zone)
    books.request("PUT", "/books", {"settings": {"number_of_shards": 3, "number_of_replicas": 1}}).raise_for_status()
    for number in range(_DOCUMENTS):
        books.request("PUT", f"/books/_doc/{number}", {"title": f"book {number}"}).raise_for_status()
    books.request("GET", "/_cluster/health?wait_for_status=green").raise_for_status()
    reset_host(books, SPARE)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        operator.run("host", "add", "books", SPARE, "--zone", "d")
        client = connect_sdk(fast_home)
        cluster_id = json.loads(run_cli_command(fast_home, "cluster", "show", "books", "--json"))["cluster_id"]
        body = UpdateAzByInstanceTypeReq("c", "d", "az_migrate", "css_agency", indices_backup_check=False)
        client.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster_id, "all", body))
        task = operator.wait_for(lambda current: current["status"] != "RUNNING")
        (detail,) = client.upgrade_detail(UpgradeDetailRequest(cluster_id, action_mode="AZ_MIGRATION")).detail_list
        assert (detail.status, detail.execute_times) == ("SUCCESS", "1"), task["fail_message"]
        asyncio.run(wait_for_host_cleanup(rack, (*HOSTS, SPARE)))
    nodes = books.request("GET", "/_nodes").json()["nodes"].values()
    assert {node["ip"]: node["attributes"]["zone"] for node in nodes} == {
        get_host_address("h1"): "a",
        get_host_address("h2"): "b",
        get_host_address(SPARE): "d",
    }
    assert {"nodes", "performance_analyzer_enabled.conf"} <= {*rack.run(SPARE, "sudo ls /var/lib/opensearch").split()}
    books.request("GET", "/_cluster/health?wait_for_status=green").raise_for_status()
    books.request("POST", "/books/_refresh").raise_for_status()
    assert books.request("GET", "/books/_count", host=SPARE).json()["count"] == _DOCUMENTS
