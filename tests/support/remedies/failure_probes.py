"""Probes for the failures that rules prevent. Each provokes one on a real cluster and returns whether it occurred."""

import json
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from shardlift.demo.client import ClientRequest
from tests.support.engine.blocking_states import ALLOCATION, build_create_index_request
from tests.support.engine.managed_cluster import ManagedCluster

FailureProbe = Callable[[ManagedCluster], Awaitable[bool]]

_RACKS = f"{ALLOCATION}.awareness.force.rack.values"


async def count_started_copies(managed: ManagedCluster) -> Counter[tuple[str, int]]:
    """Return the number of started copies of each shard. Uses the routing table, which index blocks do not affect."""
    table = (await managed.request_engine("GET", "/_cluster/state/routing_table"))["routing_table"]["indices"]
    copies = (copy for index in table.values() for shard in index["shards"].values() for copy in shard)
    return Counter((copy["index"], copy["shard"]) for copy in copies if copy["state"] in {"STARTED", "RELOCATING"})


async def wait_for_allocation(managed: ManagedCluster) -> str:
    """Wait until the engine has allocated every shard that it can, and return the cluster health status."""

    async def fetch_status_if_idle() -> str:
        before = await count_started_copies(managed)
        await managed.client.send_request(
            ClientRequest("POST", "/_cluster/reroute?metric=none")
        )  # fails on a read-only cluster
        await managed.wait_until_stable()
        health = await managed.request_engine("GET", "/_cluster/health")
        busy = ("number_of_in_flight_fetch", "initializing_shards", "relocating_shards", "number_of_pending_tasks")
        return (
            ""
            if any(health[key] for key in busy) or before != await count_started_copies(managed)
            else health["status"]
        )

    return await managed.poll_until(fetch_status_if_idle, bool)


async def is_request_rejected(managed: ManagedCluster, method: str, path: str, body: object = None) -> bool:
    sent = None if body is None else json.dumps(body).encode()
    return not (await managed.client.send_request(ClientRequest(method, path, sent))).ok


@asynccontextmanager
async def override_settings(managed: ManagedCluster, settings: dict[str, str]) -> AsyncIterator[None]:
    await managed.request_engine("PUT", "/_cluster/settings", {"transient": settings})
    yield
    await managed.request_engine("PUT", "/_cluster/settings", {"transient": dict.fromkeys(settings)})
    await wait_for_allocation(managed)


@asynccontextmanager
async def stop_node_temporarily(managed: ManagedCluster, name: str) -> AsyncIterator[None]:
    node = next(candidate for candidate in managed.real.nodes if candidate.name == name)
    await managed.real.stop_node(node)
    await managed.wait_until_stable(f"&wait_for_nodes={len(managed.real.nodes) - 1}")
    yield
    await managed.real.start_node(node)
    await wait_for_allocation(managed)


async def _fetch_assigned_copy(managed: ManagedCluster, kind: str = "p") -> dict[str, str]:
    return next(shard for shard in await managed.fetch_shards("bad") if shard["prirep"] == kind and shard["node"])


async def is_evacuation_blocked(managed: ManagedCluster) -> bool:
    """Return whether an evacuation leaves copies on the node, or on a node that another operation has excluded."""
    foreign = (await managed.real.engine.fetch_settings()).get_effective_value(f"{ALLOCATION}.exclude._name") or ""
    name = (await _fetch_assigned_copy(managed))["node"]
    member = next(candidate for candidate in await managed.real.engine.fetch_nodes() if candidate.name == name)
    async with override_settings(managed, {f"{ALLOCATION}.exclude._id": member.id}):
        await wait_for_allocation(managed)
        return any(shard["node"] in {name, *foreign.split(",")} for shard in await managed.fetch_shards("bad"))


async def is_replica_unassignable(managed: ManagedCluster) -> bool:
    """Return whether a replica stays unassigned after it loses its allocation, as it would in a restart."""
    if await wait_for_allocation(managed) == "green":
        copy = await _fetch_assigned_copy(managed, "r")
        cancel = {"cancel": {"index": "bad", "shard": int(copy["shard"]), "node": copy["node"]}}
        await managed.request_engine("POST", "/_cluster/reroute?metric=none", {"commands": [cancel]})
    return await wait_for_allocation(managed) != "green"


async def is_degraded(managed: ManagedCluster) -> bool:
    return await wait_for_allocation(managed) != "green"


async def is_red_with_node_down(managed: ManagedCluster) -> bool:
    async with stop_node_temporarily(managed, (await _fetch_assigned_copy(managed))["node"]):
        return await wait_for_allocation(managed) == "red"


async def has_write_errors_with_node_down(managed: ManagedCluster) -> bool:
    async with stop_node_temporarily(managed, (await _fetch_assigned_copy(managed, "r"))["node"]):
        write = b'{"index": {"_index": "bad", "_id": "0"}}\n{}\n{"index": {"_index": "bad-too", "_id": "0"}}\n{}\n'
        sent = ClientRequest("POST", "/_bulk?timeout=1s", write, content_type="application/x-ndjson")
        return (await managed.client.send_request(sent)).body["errors"]


async def is_index_creation_blocked(managed: ManagedCluster) -> bool:
    method, path, body = build_create_index_request("bad-new", replicas=2)
    refused = await is_request_rejected(managed, method, path.partition("?")[0], body)
    await managed.request_engine("DELETE", "/bad-new?ignore_unavailable=true")
    return refused


async def is_creation_blocked_with_node_down(managed: ManagedCluster) -> bool:
    async with stop_node_temporarily(managed, (await _fetch_assigned_copy(managed, "r"))["node"]):
        return await is_index_creation_blocked(managed)


async def is_creation_blocked_in_two_zones(managed: ManagedCluster) -> bool:
    async with override_settings(managed, {f"{ALLOCATION}.awareness.force.zone.values": "a,b"}):
        return await is_index_creation_blocked(managed)


async def is_replica_unassigned_after_move(managed: ManagedCluster) -> bool:
    """Return whether a replica would stay unassigned after the zone migration.

    The nodes' racks simulate their zones after the move: two nodes in one, and the third in another.
    """
    async with override_settings(managed, {f"{ALLOCATION}.awareness.attributes": "rack", _RACKS: "r1,r2,r9"}):
        await managed.request_engine("POST", "/bad/_close")
        await managed.request_engine("POST", "/bad/_open")  # makes the engine reallocate every copy
        return await is_degraded(managed)


async def is_settings_update_rejected(managed: ManagedCluster) -> bool:
    return await is_request_rejected(
        managed, "PUT", "/_cluster/settings", {"transient": {f"{ALLOCATION}.exclude._id": None}}
    )


async def is_voting_config_incomplete(managed: ManagedCluster) -> bool:
    await wait_for_allocation(managed)  # the master changes the voting configuration as one of its pending tasks
    voting = await managed.real.engine.fetch_voting_config()
    return len(voting.config_ids) < len(managed.real.nodes)


async def is_rebuild_blocked(managed: ManagedCluster) -> bool:
    """Return whether a rebuild would be unable to read the documents or to set a write block."""
    if await is_request_rejected(managed, "GET", "/bad/_search") or await is_request_rejected(
        managed, "GET", "/bad/_mapping"
    ):
        return True
    return await is_request_rejected(managed, "PUT", "/bad/_settings", {"index.blocks.write": None})


def make_presence_probe(path: str, word: str) -> FailureProbe:
    """Return a probe that checks whether a response still contains a value that the target version would reject."""

    async def is_present(managed: ManagedCluster) -> bool:
        return word in json.dumps(await managed.request_engine("GET", path))

    return is_present
