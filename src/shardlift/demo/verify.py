"""Verification that every acknowledged document exists on every shard copy."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.demo.client import Call, ClusterClient
from shardlift.demo.load import must
from shardlift.demo.probe import Probe, Written
from shardlift.errors import EngineError

_PAGE = 500


@dataclass(frozen=True, slots=True)
class Verified:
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
    def good(self) -> bool:
        return not self.lost and self.surplus == 0


async def verify_probe(client: ClusterClient, urls: Sequence[str], probe: Probe) -> Verified:
    """Read back the probe's writes from every node. Each node prefers its own copies, so every copy is read.

    Raises EngineError if a node does not respond, because data loss then cannot be ruled out.
    """
    indices = sorted({w.index for w in (*probe.acknowledged, *probe.doubtful)})
    for index in indices:
        await must(client, Call("POST", f"/{index}/_refresh"), f"{index} could not be refreshed")
    missing: set[str] = set()
    for url in urls:
        missing |= await _missing(client, url, probe.acknowledged, probe.run_id)
    present_doubtful = len(probe.doubtful) - len(await _missing(client, urls[0], probe.doubtful, probe.run_id))
    existing = 0
    for index in indices:
        existing += await count(client, index, {"term": {"run.keyword": probe.run_id}})
    expected = len(probe.acknowledged) - len(missing) + present_doubtful
    return Verified(
        acknowledged=len(probe.acknowledged),
        found=len(probe.acknowledged) - len(missing),
        lost=tuple(sorted(missing)),
        surplus=max(existing - expected, 0),
    )


async def count(client: ClusterClient, index: str, query: Mapping[str, object]) -> int:
    """Count the matching documents in an index. Raises EngineError if a shard does not respond."""
    call = Call("POST", f"/{index}/_count", json.dumps({"query": query}).encode())
    what = f"the documents of {index} could not be counted"
    counted = await must(client, call, what, good=lambda answer: answer["_shards"]["failed"] == 0)
    return int(counted["count"])


async def _missing(client: ClusterClient, url: str, written: Sequence[Written], run_id: str) -> set[str]:
    """Return the IDs of documents that are missing on the node or have different content."""
    missing: set[str] = set()
    for index, page in _pages(written):
        body = json.dumps({"ids": [one.id for one in page]}).encode()
        outcome = await client.ask(url, Call("POST", f"/{index}/_mget?preference=_local", body))
        if not outcome.ok:
            raise EngineError(f"the written documents could not be read back: {outcome}")
        sources = {doc["_id"]: doc.get("_source", {}) for doc in outcome.body["docs"] if doc.get("found")}
        for one in page:
            source = sources.get(one.id, {})
            if source.get("run") != run_id or source.get("number") != one.number:
                missing.add(one.id)
    return missing


def _pages(written: Sequence[Written]) -> Iterator[tuple[str, list[Written]]]:
    """Yield batches of up to 500 documents, each from a single index."""
    for index in sorted({one.index for one in written}):
        group = [one for one in written if one.index == index]
        yield from ((index, group[first : first + _PAGE]) for first in range(0, len(group), _PAGE))
