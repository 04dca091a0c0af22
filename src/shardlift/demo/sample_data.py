"""Sample documents for the demo. They are deterministic, so that every run moves the same data."""

import json
import random
from collections.abc import Callable, Iterator
from typing import Any

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.errors import EngineError
from shardlift.model import AWARENESS_ATTRIBUTES, EngineKind, Image

INDICES = ("orders", "customers", "events", "metrics")
SHARDS = 2
_BATCH_SIZE = 500
_WORDS_PER_DOCUMENT = 60


async def enable_zone_awareness(client: ClusterClient) -> None:
    """Turn on zone awareness, so that no zone has two copies of a shard. Raises EngineError."""
    body = {"persistent": {AWARENESS_ATTRIBUTES: "zone"}}
    await require_response(
        client,
        ClientRequest("PUT", "/_cluster/settings", json.dumps(body).encode()),
        "the cluster rejected zone awareness",
    )


async def create_indices(client: ClusterClient) -> None:
    """Create the indices, and wait until all their copies have started. Raises EngineError if they do not."""
    for index in INDICES:
        body = {"settings": {"index": {"number_of_shards": SHARDS, "number_of_replicas": 1}}}
        await require_response(
            client, ClientRequest("PUT", f"/{index}", json.dumps(body).encode()), f"index {index} was not created"
        )
    path = "/_cluster/health?wait_for_status=green&timeout=60s"
    await require_response(client, ClientRequest("GET", path), "the new indices did not become green")


async def load_documents(client: ClusterClient, image: Image, documents: int) -> None:
    """Index the given number of documents across the indices, then flush. Raises EngineError on rejection."""
    for index, body in _generate_batches(documents):
        await write_documents(client, image, index, body)
    for endpoint in ("_refresh", "_flush"):
        await require_response(
            client,
            ClientRequest("POST", f"/{','.join(INDICES)}/{endpoint}"),
            f"{endpoint} of the loaded indices failed",
        )


async def write_documents(client: ClusterClient, image: Image, index: str, body: bytes) -> None:
    """Write documents in one `_bulk` request. Raises EngineError if any is rejected."""
    # 6.x requires a type in the path. 8.x and OpenSearch 2 refuse it.
    typed = "/_doc" if image.engine is EngineKind.ELASTICSEARCH and image.version.major < 7 else ""  # noqa: PLR2004
    call = ClientRequest("POST", f"/{index}{typed}/_bulk", body, content_type="application/x-ndjson")
    response = await require_response(client, call, f"documents were not written to {index}")
    if response["errors"]:
        first = next(item["index"] for item in response["items"] if item["index"]["status"] >= 300)  # noqa: PLR2004
        raise EngineError(f"{index} rejected documents; the first error: {first.get('error')}")


async def require_response(
    client: ClusterClient, call: ClientRequest, description: str, *, is_valid: Callable[[Any], bool] | None = None
) -> Any:
    """Send a request and return the response body. On failure, raises EngineError prefixed with `description`."""
    outcome = await client.send_request(call, is_valid=is_valid)
    if not outcome.ok:
        raise EngineError(f"{description}: {outcome}")
    return outcome.body


def count_documents_for_index(documents: int, index: str) -> int:
    """Return how many of the sample documents are assigned to the index."""
    position = INDICES.index(index)
    return documents // len(INDICES) + (1 if position < documents % len(INDICES) else 0)


def _generate_batches(documents: int) -> Iterator[tuple[str, bytes]]:
    numbers = random.Random(20190704)  # noqa: S311 - filler, not secrets
    vocabulary = [f"{numbers.getrandbits(40):x}" for _ in range(5000)]
    for index in INDICES:
        total = count_documents_for_index(documents, index)
        for start in range(0, total, _BATCH_SIZE):
            lines = []
            for number in range(start, min(start + _BATCH_SIZE, total)):
                words = " ".join(numbers.choices(vocabulary, k=_WORDS_PER_DOCUMENT))
                lines.append(json.dumps({"index": {"_id": f"loaded-{number}"}}))
                lines.append(json.dumps({"run": "loaded", "number": number, "body": f"client {words}"}))
            yield index, ("\n".join(lines) + "\n").encode()
