"""System indices that OpenSearch 1 has created, and checks of their content.

No build of the security plugin for OpenSearch 1 is available. That release therefore creates the security index empty,
and the plugin of OpenSearch 2 fills it. The other indices have only the names of the real ones.
"""

import json
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import httpx

from tests.support.engine.cluster import run_real_cluster

SECURITY_API = "/_plugins/_security/api"
SECURITY, SAVED_OBJECTS, MONITORS = ".opendistro_security", ".kibana_1", ".opendistro-alerting-config"
ANALYST = ("analyst", "Tenant-horse-4")
_SETTINGS = {"number_of_shards": 1, "auto_expand_replicas": "0-all"}
_DEFINITIONS = {
    SAVED_OBJECTS: {
        "settings": _SETTINGS,
        "aliases": {".kibana": {}},
        "mappings": {"_meta": {"hashes": {"title": "2f4"}}, "properties": {"references": {"type": "nested"}}},
    },
    MONITORS: {
        "settings": {**_SETTINGS, "number_of_shards": 2, "hidden": True},
        "mappings": {"properties": {"name": {"type": "keyword"}}},
    },
}
_DOCUMENTS = {
    SAVED_OBJECTS: [
        ({"_id": f"dashboard:{number}"}, {"title": f"Übersicht {number}", "references": [{"id": number}, {"id": 0}]})
        for number in range(1200)
    ],
    MONITORS: [({"_id": str(number), "routing": f"team-{number}"}, {"name": f"disk {number}"}) for number in range(8)],
}
_GENERATED_SETTINGS = ("index.uuid", "index.creation_date", "index.version.", "index.history.", "index.replication.")


async def create_old_data(destination: Path, security_index: str = SECURITY, own: Sequence[str] = ()) -> None:
    """Create the data directory of one OpenSearch 1 node. Each index in `own` has one document and no replica."""
    async with (
        run_real_cluster("opensearch:1.3.20", count=1) as old,
        httpx.AsyncClient(base_url=old.nodes[0].url, timeout=120) as client,
    ):
        for index, definition in {security_index: {"settings": _SETTINGS}, **_DEFINITIONS}.items():
            (await client.put(f"/{index}", json=definition)).raise_for_status()
        for index, documents in _DOCUMENTS.items():
            body = "".join(f"{json.dumps({'index': key})}\n{json.dumps(source)}\n" for key, source in documents)
            response = await client.post(f"/{index}/_bulk", content=body, headers={"Content-Type": "application/json"})
            assert not response.json()["errors"]
        for index in own:
            (await client.put(f"/{index}", json={"settings": {"number_of_replicas": 0}})).raise_for_status()
            (await client.put(f"/{index}/_doc/1", json={"title": index})).raise_for_status()
        await old.stop_node(old.nodes[0])
        shutil.copytree(old.get_config_path(old.nodes[0]).parents[1] / "data", destination)


def add_analyst(root: httpx.Client) -> None:
    """Add a user, a role and a tenant that exist only in the security index."""
    tenants = [{"tenant_patterns": ["sales"], "allowed_actions": ["kibana_all_write"]}]
    for path, body in {
        "tenants/sales": {"description": "Sales"},
        "roles/sales": {"cluster_permissions": ["cluster_monitor"], "tenant_permissions": tenants},
        f"internalusers/{ANALYST[0]}": {"password": ANALYST[1]},
        "rolesmapping/sales": {"users": [ANALYST[0]]},
    }.items():
        root.put(f"{SECURITY_API}/{path}", json=body).raise_for_status()


def read_documents(root: httpx.Client, index: str) -> dict[str, Any]:
    hits = root.get(f"/{index}/_search?size=10000").raise_for_status().json()["hits"]["hits"]
    return {hit["_id"]: (hit.get("_routing"), hit["_source"]) for hit in hits}


def read_index(root: httpx.Client, index: str) -> dict[str, Any]:
    """Return everything about an index that a rebuild must preserve. `root` has the admin certificate."""
    body = root.get(f"/{index}?flat_settings").raise_for_status().json()[index]
    body["mappings"].setdefault("_meta", {}).pop("shardlift", None)
    settings = {key: value for key, value in body["settings"].items() if not key.startswith(_GENERATED_SETTINGS)}
    return {**body, "settings": settings, "documents": read_documents(root, index)}


def read_creation_version(root: httpx.Client, index: str) -> str:
    settings = root.get(f"/{index}/_settings?human&flat_settings").raise_for_status().json()[index]["settings"]
    return str(settings["index.version.created_string"])
