"""Test data for rollbacks: the documents that exist before the upgrade, and the changes made after it."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

import httpx

_NDJSON = {"content-type": "application/x-ndjson"}
_COUNT = 600


class Shelves:
    """Test indices that have a copy of each shard on every node.

    `client` must be configured with the cluster's URL and credentials.
    """

    def __init__(self, client: httpx.Client) -> None:
        self._client = client

    def call(self, method: str, path: str, body: object = None) -> Any:
        answer = self._client.request(method, path, json=body)
        assert answer.is_success, answer.text
        return answer.json()

    def fill(self) -> None:
        """Create segments that contain deleted documents, and leave some documents only in the translog."""
        for index in ("shelf-changed", "shelf-deleted"):
            self._create(index)
            self._write(index, range(_COUNT), "first")
            self.call("POST", f"/{index}/_flush")
            self._write(index, range(0, _COUNT, 7), "second")

    def change(self) -> None:
        """Overwrite, add and delete documents, force a merge, delete one index and create another."""
        self._write("shelf-changed", range(0, 2 * _COUNT, 2), "newer")
        self._bulk("shelf-changed", [{"delete": {"_id": at}} for at in range(99)])
        self.call("POST", "/shelf-changed/_refresh")
        self.call("POST", "/shelf-changed/_forcemerge?max_num_segments=1")
        self.call("POST", "/shelf-changed/_flush")
        self.call("DELETE", "/shelf-deleted")
        self._create("shelf-new")
        self._write("shelf-new", range(9), "newer")

    def documents(self, indices: str = "shelf-*") -> dict[tuple[str, str], tuple[object, ...]]:
        """Return each document's source, version and sequence number, and assert that all nodes agree."""
        checked = "*,-security-auditlog-*"  # the demo audit log has a replica, even on a single node
        self.call("GET", f"/_cluster/health/{checked}?wait_for_status=green&wait_for_events=languid&timeout=120s")
        self.call("POST", f"/{indices}/_refresh")
        search = {"size": 10_000, "version": True, "seq_no_primary_term": True}
        found = []
        for node in self.call("GET", "/_cat/nodes?h=name&format=json"):
            answer = self.call("POST", f"/{indices}/_search?preference=_only_nodes:{node['name']}", search)
            assert answer["_shards"]["failed"] == 0, answer["_shards"]
            hits = answer["hits"]["hits"]
            found.append({(x["_index"], x["_id"]): (x["_source"], x["_version"], x["_seq_no"]) for x in hits})
        assert len(found[0]) >= _COUNT
        assert all(one == found[0] for one in found)
        return found[0]

    def versions(self) -> set[str]:
        return {node["version"] for node in self.call("GET", "/_cat/nodes?h=version&format=json")}

    def _create(self, index: str) -> None:
        replicas = len(self.call("GET", "/_cat/nodes?format=json")) - 1
        settings = {"number_of_shards": 2, "number_of_replicas": replicas}
        self.call("PUT", f"/{index}?wait_for_active_shards=all", {"settings": settings})

    def _write(self, index: str, numbers: range, text: str) -> None:
        self._bulk(index, [line for at in numbers for line in ({"index": {"_id": at}}, {"at": at, "text": text})])

    def _bulk(self, index: str, lines: Iterable[object]) -> None:
        content = "".join(f"{json.dumps(line)}\n" for line in lines)
        needs_type = any(version.startswith("6.") for version in self.versions())
        answer = self._client.post(f"/{index}{'/_doc' * needs_type}/_bulk", content=content, headers=_NDJSON)
        assert not answer.raise_for_status().json()["errors"], answer.text[:2000]
