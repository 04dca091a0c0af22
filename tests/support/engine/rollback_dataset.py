"""Test data for rollbacks: the documents that exist before the upgrade, and the changes made after it."""

import json
from collections.abc import Iterable
from typing import Any

import httpx

_NDJSON = {"content-type": "application/x-ndjson"}
_COUNT = 600


class RollbackDataset:
    """Test indices that have a copy of each shard on every node.

    `client` must be configured with the cluster's URL and credentials.
    """

    def __init__(self, client: httpx.Client) -> None:
        self._client = client

    def request(self, method: str, path: str, body: object = None) -> Any:
        response = self._client.request(method, path, json=body)
        assert response.is_success, response.text
        return response.json()

    def populate(self) -> None:
        """Create segments that contain deleted documents, and leave some documents only in the translog."""
        for index in ("shelf-changed", "shelf-deleted"):
            self._create_index(index)
            self._index_documents(index, range(_COUNT), "first")
            self.request("POST", f"/{index}/_flush")
            self._index_documents(index, range(0, _COUNT, 7), "second")

    def modify_data(self) -> None:
        """Overwrite, add and delete documents, force a merge, delete one index and create another."""
        self._index_documents("shelf-changed", range(0, 2 * _COUNT, 2), "newer")
        self._send_bulk_request("shelf-changed", [{"delete": {"_id": at}} for at in range(99)])
        self.request("POST", "/shelf-changed/_refresh")
        self.request("POST", "/shelf-changed/_forcemerge?max_num_segments=1")
        self.request("POST", "/shelf-changed/_flush")
        self.request("DELETE", "/shelf-deleted")
        self._create_index("shelf-new")
        self._index_documents("shelf-new", range(9), "newer")

    def fetch_documents(self, indices: str = "shelf-*") -> dict[tuple[str, str], tuple[object, int, int]]:
        """Return each document's source, version and sequence number, and assert that all nodes agree."""
        checked = "*,-security-auditlog-*"  # the demo audit log has a replica, even on a single node
        self.request("GET", f"/_cluster/health/{checked}?wait_for_status=green&wait_for_events=languid&timeout=120s")
        self.request("POST", f"/{indices}/_refresh")
        search = {"size": 10_000, "version": True, "seq_no_primary_term": True}
        documents_per_node = []
        for node in self.request("GET", "/_cat/nodes?h=name&format=json"):
            response = self.request("POST", f"/{indices}/_search?preference=_only_nodes:{node['name']}", search)
            assert response["_shards"]["failed"] == 0, response["_shards"]
            hits = response["hits"]["hits"]
            documents_per_node.append(
                {(x["_index"], x["_id"]): (x["_source"], x["_version"], x["_seq_no"]) for x in hits}
            )
        assert len(documents_per_node[0]) >= _COUNT
        assert all(documents == documents_per_node[0] for documents in documents_per_node)
        return documents_per_node[0]

    def fetch_versions(self) -> set[str]:
        return {node["version"] for node in self.request("GET", "/_cat/nodes?h=version&format=json")}

    def _create_index(self, index: str) -> None:
        replicas = len(self.request("GET", "/_cat/nodes?format=json")) - 1
        settings = {"number_of_shards": 2, "number_of_replicas": replicas}
        self.request("PUT", f"/{index}?wait_for_active_shards=all", {"settings": settings})

    def _index_documents(self, index: str, numbers: range, text: str) -> None:
        self._send_bulk_request(
            index, [line for at in numbers for line in ({"index": {"_id": at}}, {"at": at, "text": text})]
        )

    def _send_bulk_request(self, index: str, lines: Iterable[object]) -> None:
        content = "".join(f"{json.dumps(line)}\n" for line in lines)
        needs_type = any(version.startswith("6.") for version in self.fetch_versions())
        response = self._client.post(f"/{index}{'/_doc' * needs_type}/_bulk", content=content, headers=_NDJSON)
        assert not response.raise_for_status().json()["errors"], response.text[:2000]
