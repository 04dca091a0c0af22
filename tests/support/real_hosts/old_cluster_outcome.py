"""What applications find in the old cluster after its upgrade, and in a node that was restored from its snapshots."""

from collections.abc import Sequence
from typing import Any

import httpx

from tests.support.real_hosts.old_cluster import CLOSED_INDEX, DOCUMENTS, INDICES, REPOSITORY, WRITE_ALIAS

_DOCUMENT = DOCUMENTS["0"]


def list_incomplete_indices(client: httpx.Client) -> list[str]:
    """Return the original index names under which a search does not find exactly the original documents."""
    client.post(f"/{CLOSED_INDEX}/_open")
    client.get("/_cluster/health?wait_for_status=yellow&wait_for_no_initializing_shards&timeout=300s")
    return [name for name in INDICES if _fetch_documents(client, name) != DOCUMENTS]


def _fetch_documents(client: httpx.Client, index: str) -> dict[str, Any]:
    response = client.get(f"/{index}/_search", params={"size": 2 * len(DOCUMENTS)})
    return {hit["_id"]: hit["_source"] for hit in response.json()["hits"]["hits"]} if response.is_success else {}


def write_first_document(client: httpx.Client, name: str) -> dict[str, str]:
    """Write to an index or alias, and search for the document.

    Return the index that holds it and the type of its field `pages`, or else the engine's error.
    """
    written = client.post(f"/{name}/_doc?refresh", json=_DOCUMENT)
    if not written.is_success:
        return {"error": written.text}
    index = written.json()["_index"]
    query = {"bool": {"must": [{"match": {"title": "book"}}, {"range": {"day": {"gte": _DOCUMENT["day"]}}}]}}
    found = client.post(f"/{index}/_count", json={"query": query})
    if found.json().get("count") != 1:
        return {"error": found.text}
    mappings = client.get(f"/{index}/_mapping").raise_for_status().json()[index]["mappings"]
    return {"index": index, "pages": mappings["properties"]["pages"]["type"]}


def roll_over_and_write(client: httpx.Client) -> dict[str, str]:
    """Do what the cron job and the next client of the write alias do."""
    response = client.post(f"/{WRITE_ALIAS}/_rollover")
    return write_first_document(client, WRITE_ALIAS) if response.is_success else {"error": response.text}


def restore_snapshots(client: httpx.Client, names: Sequence[str]) -> list[str]:
    """Restore each index from the newest of the snapshots that has it, under any name. Return the engine's errors."""
    snapshots = client.get(f"/_snapshot/{REPOSITORY}/{','.join(names)}").raise_for_status().json()["snapshots"]
    errors = []
    for snapshot in sorted(snapshots, key=lambda entry: entry["start_time_in_millis"], reverse=True):
        if missing := [index for index in snapshot["indices"] if not client.head(f"/{index}").is_success]:
            url = f"/_snapshot/{REPOSITORY}/{snapshot['snapshot']}/_restore?wait_for_completion"
            response = client.post(url, json={"indices": missing})
            if not response.is_success or response.json()["snapshot"]["shards"]["failed"]:
                errors.append(response.text)
    return errors
