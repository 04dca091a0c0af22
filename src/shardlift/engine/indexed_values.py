"""Searches for the values that an index has indexed, as opposed to the `_source` that it stores."""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from urllib.parse import quote

from shardlift.engine.calls import Call, Effect
from shardlift.engine.transport import Json
from shardlift.model.reindexing import CountProbe, DocumentKey, FieldGroup, IndexedValues, ValueCount, WordProbe

_EXTRA_TIMEOUT_S = 120.0  # a random sample visits every document
# The field's own format would hide a date that it has misread. Unlike the built-in formats, this one prints any year.
_INSTANT_FORMAT = "uuuu-MM-dd'T'HH:mm:ss.SSSSSSSSSXXX"
_YEARS = range(1990, 2040)
_INNER_HITS = "nested"


def build_random_sample_call(index: str, size: int) -> Call:
    return _make_search(index, {"size": size, "_source": False, "query": {"function_score": {"random_score": {}}}})


def build_values_call(index: str, documents: Sequence[DocumentKey], group: FieldGroup) -> Call:
    """Build the search for a group's doc values, or for the named range queries that its field matches."""
    values: dict[str, object] = {"_source": False}
    optional: list[dict[str, object]] = []
    if group.by_year:
        optional = [_make_year_query(field, year) for field in group.types for year in _YEARS]
    else:
        values["docvalue_fields"] = [
            {"field": field, "format": _INSTANT_FORMAT} if kind.startswith("date") else field
            for field, kind in group.types.items()
        ]
    if group.nested_path is not None:
        query = {"bool": {"filter": {"match_all": {}}, "should": optional}}
        inner_hits = {"name": _INNER_HITS, "size": group.inner_hits_max, **values}
        optional = [{"nested": {"path": group.nested_path, "query": query, "inner_hits": inner_hits}}]
        values = {"_source": False}
    selection = {"bool": {"filter": _make_documents_query(documents), "should": optional}}
    return _make_search(index, {"size": group.hits_max, "query": selection, **values})


def build_value_counts_call(index: str, probes: Sequence[CountProbe]) -> Call:
    """Build the search for all probes. A cluster can forbid nested queries, but not nested aggregations."""
    aggregations = {str(number): _make_count_aggregation(probe) for number, probe in enumerate(probes)}
    body: dict[str, object] = {"size": 0, "aggs": aggregations}
    if all(probe.nested_path is None for probe in probes):  # the search then skips the documents without these fields
        body["query"] = {"bool": {"should": [_make_presence_query(probe) for probe in probes]}}
    return _make_search(index, body)


def _make_count_aggregation(probe: CountProbe) -> dict[str, object]:
    parts: dict[str, object] = {"values": {"value_count": {"field": probe.field}}} if probe.counts_values else {}
    present = {"filter": _make_presence_query(probe), "aggs": parts}
    if probe.nested_path is not None:
        return {"nested": {"path": probe.nested_path}, "aggs": {"present": present}}
    return present | {"aggs": parts | {"example": {"top_hits": {"size": 1, "_source": False}}}}


def _make_presence_query(probe: CountProbe) -> dict[str, object]:
    if probe.longer_than is None:
        return {"exists": {"field": probe.field}}
    return {"regexp": {probe.field: f".{{{probe.longer_than + 1},}}"}}


def parse_value_counts(response: Json) -> list[ValueCount]:
    aggregations = response["aggregations"]
    return [_parse_value_count(aggregations[name]) for name in sorted(aggregations, key=int)]


def _parse_value_count(bucket: Json) -> ValueCount:
    bucket = bucket.get("present", bucket)
    values = bucket["values"]["value"] if "values" in bucket else 0
    hits = bucket["example"]["hits"]["hits"] if "example" in bucket else ()
    return ValueCount(bucket["doc_count"], values, parse_document_key(hits[0]) if hits else None)


def build_word_counts_call(index: str, documents: Sequence[DocumentKey], probes: Sequence[WordProbe]) -> Call:
    """Build the search that counts how many of the documents each probe finds."""
    filters: list[object] = []
    for probe in probes:
        query = {
            "bool": {"should": [{"match": {probe.field: {"query": word, "lenient": True}}} for word in probe.words]}
        }
        filters.append(query if probe.nested_path is None else {"nested": {"path": probe.nested_path, "query": query}})
    aggregation = {"probes": {"filters": {"filters": filters}}}
    return _make_search(index, {"size": 0, "query": _make_documents_query(documents), "aggs": aggregation})


def parse_word_counts(response: Json) -> list[int]:
    return [bucket["doc_count"] for bucket in response["aggregations"]["probes"]["buckets"]]


def _make_search(index: str, body: Mapping[str, object]) -> Call:
    path = f"/{quote(index, safe='')}/_search"
    params = {"allow_partial_search_results": "false"}
    return Call("POST", path, params, body, extra_timeout_s=_EXTRA_TIMEOUT_S, declared_effect=Effect.NONE)


def _make_year_query(field: str, year: int) -> dict[str, object]:
    return {"range": {field: {"gte": str(year), "lt": str(year + 1), "format": "uuuu", "_name": str(year)}}}


def _make_documents_query(documents: Sequence[DocumentKey]) -> dict[str, object]:
    ids_by_routing = defaultdict[str, list[str]](list)
    for document in documents:
        ids_by_routing[document.routing].append(document.id)
    clauses = [
        {"bool": {"filter": [{"ids": {"values": ids}}, *([{"term": {"_routing": routing}}] if routing else ())]}}
        for routing, ids in ids_by_routing.items()
    ]
    return {"bool": {"should": clauses}}


def parse_document_key(hit: Json) -> DocumentKey:
    return DocumentKey(hit["_id"], hit.get("_routing", ""))


def parse_indexed_values(response: Json, group: FieldGroup) -> IndexedValues:
    """Parse the response to `build_values_call`. The values of a document's nested documents are merged."""
    documents = {}
    for hit in response["hits"]["hits"]:
        parts = [hit]
        if group.nested_path is not None:
            nested = hit["inner_hits"][_INNER_HITS]["hits"]
            # A part of them would not be comparable, because their order depends on the index's version.
            parts = nested["hits"] if nested["total"]["value"] == len(nested["hits"]) else []
        documents[parse_document_key(hit)] = {
            field: frozenset(value for part in parts for value in _parse_values(part, field, group))
            for field in group.types
        }
    return documents


def _parse_values(hit: Json, field: str, group: FieldGroup) -> list[str]:
    values = hit.get("matched_queries", ()) if group.by_year else hit.get("fields", {}).get(field, ())
    return [value if isinstance(value, str) else json.dumps(value, sort_keys=True) for value in values]
