"""One Elasticsearch 7.17 node from the deb package, without security, with settings and indices that have aged."""

import json
from pathlib import Path

import httpx

from tests.support.real_hosts.books import JVM_OPTIONS, BooksCluster
from tests.support.real_hosts.default_operator import edit_settings
from tests.support.real_hosts.packages import ELASTICSEARCH_7
from tests.support.real_hosts.rack import Rack, get_host_address

HOST = "h1"
URL = f"http://{get_host_address(HOST)}:9200"
DOCUMENTS = {str(number): {"page": number, "day": f"2020-01-{number % 28 + 1:02}"} for number in range(200)}
_INSTALL = f"""
printf 'deb [trusted=yes] file:/srv/share/%s ./\\n' repo-elastic-7 repo-elastic-default |
    sudo tee /etc/apt/sources.list.d/local.list && sudo apt-get -qq update &&
    sudo apt-get -qqy install elasticsearch={ELASTICSEARCH_7} </dev/null &&
    sudo tee /etc/elasticsearch/jvm.options.d/heap.options
"""
_SETTINGS = (
    "http.host: 0.0.0.0",
    "node.master: true",
    "node.data: true",
    "node.ingest: false",
    "bootstrap.system_call_filter: false",
)
_CONVERTIBLE = {
    "_field_names": {"enabled": True},
    "dynamic_templates": [{"days": {"match": "*_day", "mapping": {"type": "date", "format": "yearMonthDay"}}}],
    "properties": {
        "day": {"type": "date", "format": "dateOptionalTime||yyyyMMdd"},
        "page": {"type": "long", "boost": 2},
    },
}
_REMOVED_SETTINGS = {
    "search.slowlog.level": "info",
    "indexing.slowlog.level": "info",
    "max_adjacency_matrix_filters": 9,
}


def create_legacy_node(rack: Rack, home: Path) -> None:
    """Start the node with the indices `orders`, `shrunk` and `metrics`. The last has no `_source`."""
    BooksCluster(rack, home, hosts=(HOST,)).boot(saved=False)
    rack.run(HOST, _INSTALL, JVM_OPTIONS.encode())
    edit_settings(rack, HOST, *_SETTINGS)
    rack.run(HOST, "sudo systemctl daemon-reload && sudo systemctl enable -q --now elasticsearch")
    with httpx.Client(base_url=URL, timeout=150) as client:
        client.get("/_cluster/health?wait_for_status=green").raise_for_status()
        fill_index(client, "orders", _CONVERTIBLE, **_REMOVED_SETTINGS)
        fill_index(client, "metrics", {"_source": {"enabled": False}})
        _create_shrunk_index(client)


def fill_index(client: httpx.Client, name: str, mappings: object, **settings: object) -> None:
    body = {"settings": {"number_of_replicas": 0, **settings}, "mappings": mappings}
    client.put(f"/{name}", json=body).raise_for_status()
    lines = "".join(f"{json.dumps({'index': {'_id': key}})}\n{json.dumps(value)}\n" for key, value in DOCUMENTS.items())
    response = client.post(f"/{name}/_bulk?refresh", content=lines, headers={"content-type": "application/x-ndjson"})
    assert not response.json()["errors"], response.text


def _create_shrunk_index(client: httpx.Client) -> None:
    """Shrink an index as Elastic's manual does, which leaves settings with a null value."""
    fill_index(client, "wide", {}, number_of_shards=2)
    prepared = {"index.routing.allocation.require._name": HOST, "index.blocks.write": True}
    client.put("/wide/_settings", json=prepared).raise_for_status()
    client.post(
        "/wide/_shrink/shrunk", json={"settings": dict.fromkeys(prepared) | {"index.number_of_replicas": 0}}
    ).raise_for_status()
    client.get("/_cluster/health/shrunk?wait_for_status=green").raise_for_status()
    client.delete("/wide").raise_for_status()
    assert None in client.get("/shrunk/_settings?flat_settings").json()["shrunk"]["settings"].values()
