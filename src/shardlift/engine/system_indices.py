"""The requests that rebuild an OpenSearch system index. No error message contains a document's source."""

import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from http import HTTPStatus
from urllib.parse import quote

from shardlift.engine import calls
from shardlift.engine.calls import Call, Effect
from shardlift.engine.failures import format_engine_error, parse_error_types
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.raw_sources import format_bulk_entry
from shardlift.engine.read_filters import is_security_enabled, is_unrestricted_client
from shardlift.engine.samples import RestSamples
from shardlift.engine.sources import build_get_sources_call
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.model import IndexBody
from shardlift.model.reindexing import DocumentKey
from shardlift.model.system_indices import IndexDocument

_EXTRA_TIMEOUT_S = 60.0
_REQUEST_MAX_BYTES = 10 << 20  # by default, engines reject requests over 100 MB

FLUSH_SECURITY_CACHE = Call(
    "DELETE", "/_plugins/_security/api/cache", extra_timeout_s=_EXTRA_TIMEOUT_S, declared_effect=Effect.NONE
)
SECURITY_HEALTH = Call("GET", "/_plugins/_security/health")  # 503 until the node can authenticate users


class RestSystemIndices:
    """REST implementation of `engine.protocol.SystemIndicesApi`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def fetch_cluster_uuid(self) -> str:
        uuid = await self._transport.identity.fetch_cluster_uuid()
        if uuid is None:
            raise EngineError("the cluster has not reported its UUID", remedy="wait for a master, then try again")
        return uuid

    async def is_unrestricted(self) -> bool:
        return await is_unrestricted_client(self._transport)

    async def scroll_documents(self, index: str) -> AsyncGenerator[list[IndexDocument]]:
        page, size_bytes = list[IndexDocument](), 0
        async with aclosing(RestSamples(self._transport).scroll_documents(index, exact=True)) as results:
            async for hits in results:
                for hit in hits:
                    page.append(parse_document(hit))
                    size_bytes += len(json.dumps(hit))
                    if size_bytes > _REQUEST_MAX_BYTES or hit is hits[-1]:
                        yield page
                        page, size_bytes = [], 0

    async def fetch_documents(self, index: str, wanted: Sequence[IndexDocument]) -> list[IndexDocument | None]:
        keys = [DocumentKey(document.id, document.routing or "") for document in wanted]
        docs = (await self._transport.request(build_get_sources_call(index, keys)))["docs"]
        if any("found" not in doc for doc in docs):
            raise EngineError(f"a shard of {index} did not return its documents")
        return [parse_document(doc) if doc["found"] else None for doc in docs]

    async def create_documents(
        self, index: str, documents: Sequence[IndexDocument], *, keeps_versions: bool = False
    ) -> dict[str, str]:
        call = build_create_documents_call(index, documents, keeps_versions=keeps_versions)
        rejected = {}
        for item in (item for entry in (await self._transport.request(call))["items"] for item in entry.values()):
            if item["status"] == HTTPStatus.BAD_REQUEST:
                rejected[item["_id"]] = item["error"]["type"]  # the reason can quote a value
            elif item["status"] not in {HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.CONFLICT}:
                raise EngineError(f"{index} did not accept documents: {item['error']['type']}", status=item["status"])
        return rejected

    async def create_with_aliases(self, body: IndexBody) -> None:
        response = await self._transport.request(build_create_index_with_aliases_call(body))
        if "error" in response:
            reason = format_engine_error(response, response)
            raise ChangeRefusedError(
                f"cannot create {body.name}: {reason}",
                status=HTTPStatus.INTERNAL_SERVER_ERROR,
                types=parse_error_types(response),
            )

    async def delete_with_token(self, index: str, token: str) -> None:
        actions: list[dict[str, object]] = [{"remove_index": {"index": name}} for name in (token, index)]
        await self._transport.request(calls.build_update_aliases_call(actions))

    async def reload_security(self, nodes: Sequence[str]) -> None:
        if not await is_security_enabled(self._transport):
            return
        # Check health first, because a node ignores the flush while it loads its first configuration.
        for node in filter(self._transport.has_endpoint, nodes):
            try:
                await self._transport.query_node(node, SECURITY_HEALTH, timeout_s=self._transport.timeout_s)
            except EngineError as error:
                if error.status is None:  # Shardlift may have no route to this node; the flush still reaches it
                    continue
                await self._transport.request(FLUSH_SECURITY_CACHE)  # for a node without background initialization
                raise
        await self._transport.request(FLUSH_SECURITY_CACHE)


def build_create_documents_call(index: str, documents: Sequence[IndexDocument], *, keeps_versions: bool) -> Call:
    """Build a bulk request that bypasses the index's default pipeline."""
    build_action = _build_versioned_action if keeps_versions else _build_create_action
    body = "".join(format_bulk_entry(build_action(document), document.source) for document in documents)
    path = f"/{quote(index, safe='')}/_bulk"
    params = {"pipeline": "_none"}
    return Call("POST", path, params, body, extra_timeout_s=_EXTRA_TIMEOUT_S, declared_effect=Effect.REPEATABLE)


def build_create_index_with_aliases_call(index: IndexBody) -> Call:
    """Build the request that creates an index with its aliases.

    Status 500 is not retried, because the engine returns it for conflicting write aliases, which is a permanent error.
    """
    body = {"settings": index.settings, "mappings": index.mappings, "aliases": index.aliases}
    path = f"/{quote(index.name, safe='')}"
    return Call(
        "PUT",
        path,
        body=body,
        accepted_statuses=frozenset({500}),
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def parse_document(hit: Json) -> IndexDocument:
    return IndexDocument(hit["_id"], hit.get("_source", "{}"), hit.get("_routing"), hit.get("_version", 1))


def _build_reference(document: IndexDocument) -> dict[str, str]:
    return {"_id": document.id} | ({} if document.routing is None else {"routing": document.routing})


def _build_create_action(document: IndexDocument) -> dict[str, object]:
    return {"create": _build_reference(document)}


def _build_versioned_action(document: IndexDocument) -> dict[str, object]:
    """An equal version is accepted, because a client's attempt to delete the missing document leaves the version 1."""
    return {"index": {**_build_reference(document), "version": document.version, "version_type": "external_gte"}}
