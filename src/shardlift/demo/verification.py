"""Verification that every acknowledged document exists on every shard copy."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.probe import Probe, ProbeDocument
from shardlift.demo.sample_data import require_response
from shardlift.errors import EngineError

_BATCH_SIZE = 500


@dataclass(frozen=True, slots=True)
class WriteVerification:
    """The result of reading back the acknowledged writes.

    `found`: the number that exist unchanged on every copy.
    `lost`: the IDs of the others.
    `surplus`: the number of duplicate documents from this run.
    """

    acknowledged: int
    found: int
    lost: tuple[str, ...]
    surplus: int

    @property
    def is_successful(self) -> bool:
        return not self.lost and self.surplus == 0


async def verify_probe_writes(client: ClusterClient, urls: Sequence[str], probe: Probe) -> WriteVerification:
    """Read back the probe's writes from every node.

    Each node serves the reads from its local shard copies where possible, so querying all nodes covers every copy.
    Raises EngineError if a node does not respond, because data loss then cannot be ruled out.
    """
    indices = sorted({w.index for w in (*probe.acknowledged, *probe.unacknowledged)})
    for index in indices:
        await require_response(client, ClientRequest("POST", f"/{index}/_refresh"), f"{index} could not be refreshed")
    missing: set[str] = set()
    for url in urls:
        missing |= await _find_missing_ids(client, url, probe.acknowledged, probe.run_id)
    present_doubtful = len(probe.unacknowledged) - len(
        await _find_missing_ids(client, urls[0], probe.unacknowledged, probe.run_id)
    )
    existing = 0
    for index in indices:
        existing += await count_documents(client, index, {"term": {"run.keyword": probe.run_id}})
    expected = len(probe.acknowledged) - len(missing) + present_doubtful
    return WriteVerification(
        acknowledged=len(probe.acknowledged),
        found=len(probe.acknowledged) - len(missing),
        lost=tuple(sorted(missing)),
        surplus=max(existing - expected, 0),
    )


async def count_documents(client: ClusterClient, index: str, query: Mapping[str, object]) -> int:
    """Count the matching documents in an index. Raises EngineError if a shard does not respond."""
    call = ClientRequest("POST", f"/{index}/_count", json.dumps({"query": query}).encode())
    message = f"the documents of {index} could not be counted"
    counted = await require_response(
        client, call, message, is_valid=lambda response: response["_shards"]["failed"] == 0
    )
    return int(counted["count"])


async def _find_missing_ids(client: ClusterClient, url: str, written: Sequence[ProbeDocument], run_id: str) -> set[str]:
    """Return the IDs of documents that are missing on the node or have different content."""
    missing: set[str] = set()
    for index, batch in _split_into_batches(written):
        body = json.dumps({"ids": [write.id for write in batch]}).encode()
        outcome = await client.send_to_node(url, ClientRequest("POST", f"/{index}/_mget?preference=_local", body))
        if not outcome.ok:
            raise EngineError(f"the written documents could not be read back: {outcome}")
        sources = {doc["_id"]: doc.get("_source", {}) for doc in outcome.body["docs"] if doc.get("found")}
        for write in batch:
            source = sources.get(write.id, {})
            if source.get("run") != run_id or source.get("number") != write.number:
                missing.add(write.id)
    return missing


def _split_into_batches(written: Sequence[ProbeDocument]) -> Iterator[tuple[str, list[ProbeDocument]]]:
    """Yield batches of up to 500 documents, each from a single index."""
    for index in sorted({write.index for write in written}):
        group = [write for write in written if write.index == index]
        yield from ((index, group[first : first + _BATCH_SIZE]) for first in range(0, len(group), _BATCH_SIZE))
