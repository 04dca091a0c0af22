"""Steps that show on a real cluster that an upgrade's way back works, although a scheduled snapshot delays it."""

import base64
import json
import random
from collections.abc import Callable
from typing import Any

import httpx

from tests.support.api.running_server import poll_until

INDEX, DOCUMENTS = "orders", 3000
Request = Callable[..., httpx.Response]


def register_slow_repository(request: Request, location: str, bytes_per_s: int) -> None:
    settings = {"location": location, "max_snapshot_bytes_per_sec": f"{bytes_per_s}b"}
    request("PUT", "/_snapshot/shardlift", {"type": "fs", "settings": settings}).raise_for_status()


def add_documents(client: httpx.Client) -> None:
    """Index about 3 MB that do not compress."""
    lines = []
    for number in range(DOCUMENTS):
        text = base64.b64encode(random.Random(number).randbytes(950)).decode()
        lines += [json.dumps({"index": {"_id": str(number)}}), json.dumps({"text": text})]
    headers = {"content-type": "application/x-ndjson"}
    response = client.post(f"/{INDEX}/_bulk?refresh=true", content="\n".join([*lines, ""]), headers=headers)
    assert not response.raise_for_status().json()["errors"]


def create_index(request: Request, *, shards: int, replicas: int) -> None:
    settings = {"number_of_shards": shards, "number_of_replicas": replicas}
    body = {"settings": settings, "mappings": {"dynamic": False}}
    request("PUT", f"/{INDEX}?wait_for_active_shards=all", body).raise_for_status()


def start_scheduled_snapshot(request: Request) -> None:
    """Send what SM sends. Its plugin is not available for tests."""
    request("PUT", "/_snapshot/shardlift/nightly-1", {"metadata": {"sm_policy": "nightly"}}).raise_for_status()


def assert_own_snapshot_followed(request: Request, task: dict[str, Any], old: str) -> str:
    """Assert that the way back is a snapshot for the old version, from after the scheduled one. Return its name."""
    (way_back,) = task["summary"]["ways_back"]
    (name,) = way_back["snapshots"]
    listing = request("GET", f"/_snapshot/shardlift/nightly-1,{name}").raise_for_status().json()["snapshots"]
    nightly, own = sorted(listing, key=lambda snapshot: snapshot["start_time_in_millis"])
    assert (way_back["version"], nightly["state"], own["snapshot"]) == (f"opensearch:{old}", "SUCCESS", name)
    assert own["start_time_in_millis"] >= nightly["end_time_in_millis"]
    assert "no snapshot" not in way_back["text"]
    return name


def register_for_restore(request: Request, location: str) -> None:
    settings = {"location": location, "readonly": True}
    request("PUT", "/_snapshot/old", {"type": "fs", "settings": settings}).raise_for_status()


def assert_documents_restored(request: Request) -> None:
    poll_until(lambda: request("GET", f"/{INDEX}/_count").json().get("count"), lambda count: count == DOCUMENTS)
