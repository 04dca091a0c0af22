"""One node goes from Elasticsearch 7.17 to 9, with only the printed remedies."""

import json

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.diagnosis.package_node import PackageNode
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.default_elasticsearch import TARGET, VERSION
from tests.support.real_hosts.default_operator import edit_settings, follow_settings_remedy
from tests.support.real_hosts.legacy_elasticsearch import DOCUMENTS, HOST, URL, create_legacy_node, fill_index
from tests.support.real_hosts.operators import CliOperator
from tests.support.remedies.remedy_parser import parse_remedy_options

_REQUEST = ("books", "--to", TARGET, "--downtime", "--no-snapshot")
_KEYWORD = {"type": "keyword"}
_CONTEXTS = [{"name": f"c{number}", "type": "category"} for number in range(11)]
# Elasticsearch 8 accepts these mappings only in an index from version 7.
_UNCONVERTIBLE = {
    "chained": {"properties": {"title": _KEYWORD | {"fields": {"raw": _KEYWORD | {"fields": {"again": _KEYWORD}}}}}},
    "contexts": {"properties": {"suggest": {"type": "completion", "contexts": _CONTEXTS}}},
    "field-names": {"_field_names": {"enabled": False}},
    "strings": {"dynamic_templates": [{"old": {"match": "*_text", "mapping": {"type": "string"}}}]},
}
_READ_ONLY = sorted(["metrics", "excerpts", *_UNCONVERTIBLE])


@pytest.fixture
def node(rack, fast_home):
    create_legacy_node(rack, fast_home)
    return PackageNode(rack, fast_home, "elasticsearch")


def fetch_hits(client, index):
    search = {"size": 1000, "docvalue_fields": ["page", "day"], "query": {"range": {"day": {"gte": "2020-01-01"}}}}
    hits = client.post(f"/{index}/_search", json=search).raise_for_status().json()["hits"]["hits"]
    assert len(hits) == len(DOCUMENTS)
    return {hit["_id"]: (hit.get("_source"), hit["fields"]) for hit in hits}


def test_legacy_node_reaches_9_with_all_documents(rack, node, fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    operator = CliOperator(BooksCluster(rack, fast_home, "elasticsearch", hosts=(HOST,)), fast_home)
    with node.open_client() as client:
        for name, mappings in (_UNCONVERTIBLE | {"excerpts": {"_source": {"excludes": ["page"]}}}).items():
            fill_index(client, name, mappings)
        before = {name: fetch_hits(client, name) for name in ("orders", "shrunk", *_READ_ONLY)}
        operator.run("cluster", "adopt", "books", URL, "--ssh", "ops@")

        state = client.get("/_cluster/state/version").json()
        first, second = json.loads(run_cli_command(fast_home, "check", *_REQUEST, "--json", code=3))["route"]["hops"]
        assert client.get("/_cluster/state/version").json() == state
        assert sorted(second["cannot_rebuild"]) == _READ_ONLY
        (blocker,) = (
            finding for hop in (first, second) for finding in hop["findings"] if finding["severity"] == "block"
        )
        follow_settings_remedy(
            rack, blocker | {"commands": [line for line in first["commands"] if line in blocker["remedy"]]}
        )

        operator.run("upgrade", *_REQUEST, "--reindex", "--yes", "--watch", code=1)
        operator.run("task", "finalize", "books")
        assert "_block/write" in operator.run("route", "watch", "books", code=1)
        for name, mappings in _UNCONVERTIBLE.items():
            assert client.put(f"/new-{name}", json={"mappings": mappings}).status_code == 400
        for finding in (finding for finding in second["findings"] if finding["subject"] in _READ_ONLY):
            ((method, path, _),) = parse_remedy_options(finding["remedy"])[0].requests
            client.request(method, path).raise_for_status()
        operator.run("route", "watch", "books")

        (member,) = client.get("/_nodes").json()["nodes"].values()
        assert (member["version"], {"data", "ingest", "master"} - set(member["roles"])) == (TARGET, {"ingest"})
        assert {name: fetch_hits(client, name) for name in before} == before
        statuses = {name: client.post(f"/{name}/_doc", json=DOCUMENTS["1"]).status_code for name in before}
        assert statuses == {"orders": 201, "shrunk": 201} | dict.fromkeys(_READ_ONLY, 403)


def test_new_version_starts_after_remedies_of_check_without_host_access(rack, node, fast_home):
    findings = json.loads(run_cli_command(fast_home, "check", URL, "--to", VERSION, "--json", code=3))["findings"]
    for finding in (
        finding for finding in findings if finding["remedy"].startswith("remove it from elasticsearch.yml")
    ):
        edit_settings(rack, HOST, remove=finding["evidence"].partition(":")[0])
    # The deprecation API asks for the second line, but the test package lacks that API.
    edit_settings(rack, HOST, "node.roles: [data, master]", "xpack.security.enabled: false")
    node.install(VERSION)
    node.start()
    with node.open_client() as client:
        assert client.get("/_cat/nodes?h=version").text.split() == [VERSION]
        assert fetch_hits(client, "orders").keys() == DOCUMENTS.keys()
