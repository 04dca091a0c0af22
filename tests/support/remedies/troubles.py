"""Probes for the failures that rules prevent. Each provokes one on a real cluster and returns whether it occurred."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from shardlift.demo.client import Call
from tests.support.engine.blocking_states import ALLOCATION, new_index
from tests.support.engine.managed_cluster import ManagedCluster

Trouble = Callable[[ManagedCluster], Awaitable[bool]]

_RACKS = f"{ALLOCATION}.awareness.force.rack.values"


async def started(managed: ManagedCluster) -> Counter[tuple[str, int]]:
    """Return the number of started copies of each shard. Uses the routing table, which index blocks do not affect."""
    table = (await managed.rest("GET", "/_cluster/state/routing_table"))["routing_table"]["indices"]
    copies = (copy for index in table.values() for shard in index["shards"].values() for copy in shard)
    return Counter((copy["index"], copy["shard"]) for copy in copies if copy["state"] in {"STARTED", "RELOCATING"})


async def settled(managed: ManagedCluster) -> str:
    """Wait until the engine has allocated every shard that it can, and return the cluster health status."""

    async def quiet() -> str:
        before = await started(managed)
        await managed.client.call(Call("POST", "/_cluster/reroute?metric=none"))  # fails on a read-only cluster
        await managed.stable()
        health = await managed.rest("GET", "/_cluster/health")
        busy = ("number_of_in_flight_fetch", "initializing_shards", "relocating_shards", "number_of_pending_tasks")
        return "" if any(health[key] for key in busy) or before != await started(managed) else health["status"]

    return await managed.until(quiet, bool)


async def refuses(managed: ManagedCluster, method: str, path: str, body: object = None) -> bool:
    sent = None if body is None else json.dumps(body).encode()
    return not (await managed.client.call(Call(method, path, sent))).ok


@asynccontextmanager
async def meanwhile(managed: ManagedCluster, settings: dict[str, str]) -> AsyncIterator[None]:
    await managed.rest("PUT", "/_cluster/settings", {"transient": settings})
    yield
    await managed.rest("PUT", "/_cluster/settings", {"transient": dict.fromkeys(settings)})
    await settled(managed)


@asynccontextmanager
async def a_node_away(managed: ManagedCluster, name: str) -> AsyncIterator[None]:
    node = next(one for one in managed.real.nodes if one.name == name)
    await managed.real.stop(node)
    await managed.stable(f"&wait_for_nodes={len(managed.real.nodes) - 1}")
    yield
    await managed.real.start(node)
    await settled(managed)


async def _holder(managed: ManagedCluster, kind: str = "p") -> dict[str, str]:
    return next(one for one in await managed.copies("bad") if one["prirep"] == kind and one["node"])


async def copies_stay(managed: ManagedCluster) -> bool:
    """Return whether an evacuation leaves copies on the node, or on a node that another operation has excluded."""
    foreign = (await managed.real.engine.settings()).effective(f"{ALLOCATION}.exclude._name") or ""
    name = (await _holder(managed))["node"]
    member = next(one for one in await managed.real.engine.nodes() if one.name == name)
    async with meanwhile(managed, {f"{ALLOCATION}.exclude._id": member.id}):
        await settled(managed)
        return any(one["node"] in {name, *foreign.split(",")} for one in await managed.copies("bad"))


async def replica_stays_away(managed: ManagedCluster) -> bool:
    """Return whether a replica stays unassigned after it loses its allocation, as it would in a restart."""
    if await settled(managed) == "green":
        copy = await _holder(managed, "r")
        cancel = {"cancel": {"index": "bad", "shard": int(copy["shard"]), "node": copy["node"]}}
        await managed.rest("POST", "/_cluster/reroute?metric=none", {"commands": [cancel]})
    return await settled(managed) != "green"


async def not_green(managed: ManagedCluster) -> bool:
    return await settled(managed) != "green"


async def red_without_a_node(managed: ManagedCluster) -> bool:
    async with a_node_away(managed, (await _holder(managed))["node"]):
        return await settled(managed) == "red"


async def writes_fail_without_a_node(managed: ManagedCluster) -> bool:
    async with a_node_away(managed, (await _holder(managed, "r"))["node"]):
        write = b'{"index": {"_index": "bad", "_id": "0"}}\n{}\n{"index": {"_index": "bad-too", "_id": "0"}}\n{}\n'
        sent = Call("POST", "/_bulk?timeout=1s", write, content_type="application/x-ndjson")
        return (await managed.client.call(sent)).body["errors"]


async def no_new_index(managed: ManagedCluster) -> bool:
    method, path, body = new_index("bad-new", replicas=2)
    refused = await refuses(managed, method, path.partition("?")[0], body)
    await managed.rest("DELETE", "/bad-new?ignore_unavailable=true")
    return refused


async def no_new_index_without_a_node(managed: ManagedCluster) -> bool:
    async with a_node_away(managed, (await _holder(managed, "r"))["node"]):
        return await no_new_index(managed)


async def no_new_index_in_two_zones(managed: ManagedCluster) -> bool:
    async with meanwhile(managed, {f"{ALLOCATION}.awareness.force.zone.values": "a,b"}):
        return await no_new_index(managed)


async def replica_stays_away_after_the_move(managed: ManagedCluster) -> bool:
    """Return whether a replica would stay unassigned after the zone migration.

    The nodes' racks simulate their zones after the move: two nodes in one, and the third in another.
    """
    async with meanwhile(managed, {f"{ALLOCATION}.awareness.attributes": "rack", _RACKS: "r1,r2,r9"}):
        await managed.rest("POST", "/bad/_close")
        await managed.rest("POST", "/bad/_open")  # makes the engine reallocate every copy
        return await not_green(managed)


async def settings_refused(managed: ManagedCluster) -> bool:
    return await refuses(managed, "PUT", "/_cluster/settings", {"transient": {f"{ALLOCATION}.exclude._id": None}})


async def a_vote_is_missing(managed: ManagedCluster) -> bool:
    await settled(managed)  # the master changes the voting configuration as one of its pending tasks
    voting = await managed.real.engine.voting()
    return len(voting.config_ids) < len(managed.real.nodes)


async def index_unreadable(managed: ManagedCluster) -> bool:
    """Return whether a rebuild would be unable to read the documents or to set a write block."""
    if await refuses(managed, "GET", "/bad/_search") or await refuses(managed, "GET", "/bad/_mapping"):
        return True
    return await refuses(managed, "PUT", "/bad/_settings", {"index.blocks.write": None})


def still_listed(path: str, word: str) -> Trouble:
    """Return a probe that checks whether a response still contains a value that the target version would reject."""

    async def listed(managed: ManagedCluster) -> bool:
        return word in json.dumps(await managed.rest("GET", path))

    return listed
