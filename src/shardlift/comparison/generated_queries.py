"""Generation of typical queries for each field type, from the mappings and real values of an index.

Deprecated syntax is included, because older applications still use it. A query that the current version rejects is not
compared.
"""

import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from shardlift.comparison.fields import Field, list_leaf_fields, select_representative_fields
from shardlift.comparison.index_selection import get_search_relevant_settings
from shardlift.model.comparison import IndexMetadata, Origin, Query
from shardlift.planning.restore.dependencies import flatten_dict

Body = dict[str, Any]
Hits = Sequence[Mapping[str, Any]]
_LabeledBodies = Iterator[tuple[str, Body]]

MATCH = "match"
_ANALYZER = "index.analysis.analyzer."
_WRITTEN_MAX = 10
_TEXTS_MAX = 5
_PLACES_MAX = 2
_NEIGHBORS = 5
_TERM_MAX, _TEXT_MAX = 100, 1000  # characters
_DISTINCT_FOR_PERCENTILES = 30  # with fewer distinct values, a percentile estimate jumps between them
_MIN_SCORE_FRACTION = 0.75
_WORD = re.compile(r"[^\W_]{2,40}")
_RESERVED = re.compile(r"\W")
_NUMBERS = ("long", "integer", "short", "byte", "double", "float", "half_float", "scaled_float", "unsigned_long")
_FALLBACK_TEXT = "The quick brown Fox's 2 e-mails"


class Coverage:
    """Limits the number of similar fields that each generated query is run against.

    The limit applies across the whole comparison. Generated queries test the engine's behavior rather than the data, so
    a few fields of each kind are enough.
    """

    def __init__(self) -> None:
        self._places = defaultdict[tuple[object, ...], set[tuple[str, str]]](set)

    def admit_query(self, query: Query, *kind: object) -> bool:
        places = self._places[query.label, *kind]
        location = (query.indices[0], query.field)
        if len(places) < _PLACES_MAX:
            places.add(location)
        return location in places


def generate_queries(index: IndexMetadata, hits: Hits, coverage: Coverage) -> list[Query]:
    """Generate the queries for an index. `hits` are sample documents in search hit format."""
    sources = [hit["_source"] for hit in hits if "_source" in hit]
    fields = select_representative_fields(list_leaf_fields(index.mappings), sources)
    settings = json.dumps(get_search_relevant_settings(index), sort_keys=True)

    def build_query(label: str, body: Body, field: str = "") -> Query:
        return Query(Origin.MADE, (index.name,), {"_source": False, **body}, label=label, field=field)

    queries = [build_query("match_all", {"_source": True, "track_total_hits": True})]
    general = (build_query(label, body) for label, body in _generate_index_queries(fields, sources))
    queries += [each for each in general if coverage.admit_query(each, settings, bool(sources))]
    for field in fields:
        values = field.extract_values(sources)
        by_type = _GENERATORS_BY_TYPE[field.type](field.path, values) if field.type in _GENERATORS_BY_TYPE else ()
        generated = [*by_type, *_generate_special_field_queries(field, values, sources)]
        # Run `exists` on every field, because its result depends on the data, such as text without tokens.
        for label, plain in [("exists", _build_search({"exists": {"field": field.path}})), *generated]:
            each = build_query(label, body, field.path) if (body := _wrap_in_nested(field.nested, plain)) else None
            if each and (label == "exists" or coverage.admit_query(each, settings, field.kind, bool(values))):
                queries.append(each)
    return [
        *queries,
        *_generate_analyze_requests(index.name, fields, list_custom_analyzers(index), sources),
        *_generate_write_requests(index.name, fields, hits),
    ]


def list_custom_analyzers(index: IndexMetadata) -> list[str]:
    return sorted({key.removeprefix(_ANALYZER).split(".")[0] for key in index.settings if key.startswith(_ANALYZER)})


def build_min_score_query(query: Query, scores: Sequence[float]) -> Query | None:
    """Add a realistic `min_score` to a match query, based on its observed scores. Return None for other queries."""
    if query.label != MATCH or not scores:
        return None
    limit = float(f"{min(scores) * _MIN_SCORE_FRACTION:.3g}")
    return replace(query, body={**query.body, "min_score": limit}, label="match with min_score")


def _build_search(query: Body, **more: Any) -> Body:
    return {"query": query, **more}


def _build_aggregation(aggregation: Body, **more: Any) -> Body:
    return {"size": 0, "aggs": {"a": aggregation}, **more}


def _wrap_in_nested(nested: str, body: Body) -> Body | None:
    """Wrap a search body in a `nested` query or aggregation for the given path.

    Return None if the body cannot be wrapped, for example because it has a composite aggregation.
    """
    if not nested:
        return body
    if body.keys() == {"query"}:
        return _build_search({"nested": {"path": nested, **body}})
    if body.keys() == {"size", "aggs"} and "composite" not in body["aggs"]["a"]:
        return _build_aggregation({"nested": {"path": nested}, "aggs": body["aggs"]})
    return None


def _extract_words(values: Sequence[Any]) -> list[str]:
    """Return the distinct words in the string values, most frequent first."""
    texts = (value[:_TEXT_MAX].lower() for value in values if isinstance(value, str))
    return [word for word, _ in Counter(word for text in texts for word in _WORD.findall(text)).most_common()]


def _extract_terms(values: Sequence[Any]) -> list[Any]:
    """Return the distinct scalar values, most frequent first."""
    plain = (value for value in values if isinstance(value, str | int | float) and len(str(value)) <= _TERM_MAX)
    return [term for term, _ in Counter(plain).most_common()]


def _generate_index_queries(fields: Sequence[Field], sources: Sequence[Mapping[str, Any]]) -> _LabeledBodies:
    yield "a sort by _id", {"sort": ["_id"]}
    yield "the query type", _build_search({"type": {"value": "_doc"}})
    plain = [field for field in fields if not field.nested]
    texts = {
        field.path: words
        for field in plain
        if field.type == "text" and (words := _extract_words(field.extract_values(sources)))
    }
    tags = {
        field.path: terms
        for field in plain
        if field.type == "keyword" and (terms := _extract_terms(field.extract_values(sources)))
    }
    if not texts:
        return
    path, words = next(iter(texts.items()))
    text = " ".join(dict.fromkeys((words[0], words[len(words) // 2])))
    for kind in ("best_fields", "cross_fields"):
        yield (
            f"multi_match with {kind}",
            _build_search({"multi_match": {"query": text, "fields": [*texts], "type": kind}}),
        )
    yield "query_string without a field", _build_search({"query_string": {"query": text}})
    match = {"match": {path: text}}
    for tag, terms in list(tags.items())[:1]:
        term = {"term": {tag: terms[0]}}
        for wanted in (match, {"match": {path: words[-1]}}):  # a long page includes hits that match only one clause
            yield "term beside match in should", _build_search({"bool": {"should": [wanted, term]}}, size=100)
        yield "match with a filter", _build_search({"bool": {"must": match, "filter": term}})
        yield "must_not", _build_search({"bool": {"must": match, "must_not": term}})


def _generate_text_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    if not (words := _extract_words(values)):
        return
    common = words[0]
    rare = words[len(words) // 2]
    both = f"{common} {rare}"
    phrase = " ".join(next(str(value) for value in values if _extract_words([value]))[:_TERM_MAX].split()[:2])
    match = {"match": {path: both}}
    yield MATCH, _build_search(match)
    yield "match with the operator and", _build_search({"match": {path: {"query": both, "operator": "and"}}})
    yield "match with fuzziness", _build_search({"match": {path: {"query": f"{rare}x", "fuzziness": "AUTO"}}})
    yield "match with cutoff_frequency", _build_search({"match": {path: {"query": both, "cutoff_frequency": 0.5}}})
    yield "match with terminate_after", _build_search({"match": {path: common}}, terminate_after=5)
    yield "match_phrase", _build_search({"match_phrase": {path: phrase}})
    yield "match_phrase_prefix", _build_search({"match_phrase_prefix": {path: phrase[:-1] or phrase}})
    yield (
        "query_string",
        _build_search({"query_string": {"default_field": path, "query": f"{common} AND NOT {rare[:3]}*"}}),
    )
    yield (
        "simple_query_string",
        _build_search({"simple_query_string": {"fields": [path], "query": f"{common} | {rare}~1"}}),
    )
    yield "the query common", _build_search({"common": {path: {"query": both}}})
    yield "highlight", _build_search(match, highlight={"fields": {path: {}}})
    yield "highlight with force_source", _build_search(match, highlight={"fields": {path: {"force_source": True}}})
    yield "a term suggester", {"size": 0, "suggest": {"a": {"text": f"{rare}x", "term": {"field": path}}}}


def _generate_sort_queries(path: str) -> _LabeledBodies:
    for order in ("asc", "desc"):
        yield "a sort", {"sort": [{path: order}]}


def _generate_term_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    yield from _generate_sort_queries(path)
    yield "a terms aggregation", _build_aggregation({"terms": {"field": path}})
    if terms := _extract_terms(values):
        yield "term", _build_search({"term": {path: terms[0]}})
        yield "terms", _build_search({"terms": {path: [terms[0], terms[-1]]}})


def _generate_keyword_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    yield from _generate_term_queries(path, values)
    for key in ("_key", "_term"):
        yield f"terms in the order of {key}", _build_aggregation({"terms": {"field": path, "order": {key: "asc"}}})
    yield "cardinality", _build_aggregation({"cardinality": {"field": path}})
    yield "composite", _build_aggregation({"composite": {"sources": [{"a": {"terms": {"field": path}}}]}})
    if not (terms := _extract_terms(values)):
        return
    term = str(terms[0])
    start = term[: max(1, len(term) // 2)]
    pattern = _RESERVED.sub(r"\\\g<0>", term)
    yield "term without case", _build_search({"term": {path: {"value": term.swapcase(), "case_insensitive": True}}})
    yield "prefix", _build_search({"prefix": {path: start}})
    yield "wildcard", _build_search({"wildcard": {path: f"*{start.strip('*?')}*"}})
    yield "regexp", _build_search({"regexp": {path: f"({pattern}).*"}})
    yield "regexp with ~", _build_search({"regexp": {path: f"~({pattern})"}})
    yield "query_string with /~/", _build_search({"query_string": {"default_field": path, "query": f"/~({pattern})/"}})
    yield "terms with ~ in include", _build_aggregation({"terms": {"field": path, "include": f"~({pattern})"}})


def _generate_numeric_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    yield from _generate_term_queries(path, values)
    yield "stats", _build_aggregation({"stats": {"field": path}})
    numbers = sorted({value for value in values if type(value) in {int, float} and math.isfinite(value)})
    if not numbers:
        return
    low = numbers[0]
    middle = numbers[len(numbers) // 2]
    high = numbers[-1]
    yield "range", _build_search({"range": {path: {"gte": low, "lt": middle}}})
    yield "range with from and to", _build_search({"range": {path: {"from": middle, "to": high}}})
    yield (
        "a range aggregation",
        _build_aggregation({"range": {"field": path, "ranges": [{"to": middle}, {"from": middle}]}}),
    )
    histogram = {"histogram": {"field": path, "interval": (high - low) / 8 or 1, "min_doc_count": 1}}
    yield "histogram", _build_aggregation(histogram, query={"range": {path: {"gte": low, "lte": high}}})
    if len(numbers) >= _DISTINCT_FOR_PERCENTILES:
        yield "percentiles", _build_aggregation({"percentiles": {"field": path, "percents": [25, 50, 75]}})


def _generate_date_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    yield from _generate_sort_queries(path)
    yield "docvalue_fields", {"docvalue_fields": [path]}
    yield "max of a date", _build_aggregation({"max": {"field": path}})
    for label, options in (
        ("date_histogram", {"calendar_interval": "month"}),
        ("date_histogram with a time zone", {"calendar_interval": "quarter", "time_zone": "America/New_York"}),
        ("date_histogram with names of months", {"calendar_interval": "month", "format": "MMMM yyyy"}),
        ("date_histogram with weeks", {"calendar_interval": "year", "format": "YYYY-ww EEE"}),
        ("date_histogram with interval", {"interval": "month"}),
    ):
        yield label, _build_aggregation({"date_histogram": {"field": path, "min_doc_count": 1, **options}})
    for name in ("strict_date_optional_time", "strictDateOptionalTime"):
        yield f"the format {name}", _build_search({"range": {path: {"gte": "2000-01-01", "format": name}}})
    terms = _extract_terms(values)
    for term in terms[:3]:  # some month names are the same in most languages
        yield "a range of dates", _build_search({"range": {path: {"gte": term}}})
    for term in terms[:1]:
        yield "a range with date math", _build_search({"range": {path: {"gt": f"{term}||-1M/d", "lte": f"{term}||/M"}}})


def _generate_geo_queries(path: str, _values: Sequence[Any]) -> _LabeledBodies:
    box = {"top_left": {"lat": 70, "lon": -130}, "bottom_right": {"lat": 10, "lon": 40}}
    yield "geo_bounding_box", _build_search({"geo_bounding_box": {path: box}})
    yield "geo_distance", _build_search({"geo_distance": {"distance": "6000km", path: {"lat": 40, "lon": -30}}})
    yield "geohash_grid", _build_aggregation({"geohash_grid": {"field": path, "precision": 1}})


def _generate_completion_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    for word in _extract_words(values)[:1]:
        yield "completion", {"size": 0, "suggest": {"a": {"prefix": word[:2], "completion": {"field": path}}}}


def _generate_flat_object_queries(path: str, values: Sequence[Any]) -> _LabeledBodies:
    leaves = (pair for item in values if isinstance(item, dict) for pair in flatten_dict(item, f"{path}."))
    for key, term in [(key, str(leaf)) for key, leaf in leaves if _extract_terms([leaf])][:1]:
        yield "term on a flat object", _build_search({"term": {path: term}})
        yield "exists on a flat object's key", _build_search({"exists": {"field": key}})
        for kind, value in (
            ("term", term),
            ("match", term),
            ("prefix", term[:2]),
            ("range", {"gte": term, "lte": term}),
        ):
            yield f"{kind} on a flat object's key", _build_search({kind: {key: value}})


def _generate_special_field_queries(
    field: Field, values: Sequence[Any], sources: Sequence[Mapping[str, Any]]
) -> _LabeledBodies:
    """Yield queries for vector, join and percolator fields, which need the mapping or whole documents."""
    if field.type in {"knn_vector", "dense_vector"} and values:
        length = field.mapping.get("dimension", field.mapping.get("dims"))
        yield from _generate_vector_queries(
            field, next(filter(None, (field.extract_values([source]) for source in sources)))[:length]
        )
    for parent, children in list(field.mapping.get("relations", {}).items())[:_PLACES_MAX]:
        child = children if isinstance(children, str) else children[0]
        yield "has_child", _build_search({"has_child": {"type": child, "query": {"match_all": {}}}})
        yield "has_parent", _build_search({"has_parent": {"parent_type": parent, "query": {"match_all": {}}}})
        yield "a children aggregation", _build_aggregation({"children": {"type": child}})
    if field.type == "percolator":
        for stored in values[:_TEXTS_MAX]:
            yield (
                "percolate",
                _build_search({"percolate": {"field": field.path, "document": dict(_iter_matching_fields(stored))}}),
            )


def _generate_vector_queries(field: Field, vector: Sequence[Any]) -> _LabeledBodies:
    if field.type == "knn_vector":
        yield "knn", _build_search({"knn": {field.path: {"vector": vector, "k": _NEIGHBORS}}})
        params = {"field": field.path, "query_value": vector, "space_type": "l2"}
        script = {"lang": "knn", "source": "knn_score", "params": params}
    else:
        yield "knn", {"knn": {"field": field.path, "query_vector": vector, "k": _NEIGHBORS, "num_candidates": 100}}
        script = {"source": "1 / (1 + l2norm(params.to, params.field))", "params": {"to": vector, "field": field.path}}
    yield (
        "an exact vector search",
        _build_search({"script_score": {"query": {"exists": {"field": field.path}}, "script": script}}),
    )


def _iter_matching_fields(clause: Any, kind: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the fields of a document that is likely to match a stored query."""
    for item in clause if isinstance(clause, list) else ():
        yield from _iter_matching_fields(item)
    for key, value in clause.items() if isinstance(clause, dict) else ():
        if kind in {"term", "terms", "match", "match_phrase", "prefix", "range"}:
            options = value if isinstance(value, dict) else {"value": value}
            yield from ((key, options[name]) for name in ("value", "query", "gte", "lte") if name in options)
        elif key != "must_not":
            yield from _iter_matching_fields(value, key)


_GENERATORS_BY_TYPE: Mapping[str, Callable[[str, Sequence[Any]], _LabeledBodies]] = {
    **dict.fromkeys(("text", "match_only_text", "search_as_you_type"), _generate_text_queries),
    **dict.fromkeys(("keyword", "wildcard", "constant_keyword"), _generate_keyword_queries),
    **dict.fromkeys(("boolean", "ip", "version"), _generate_term_queries),
    **dict.fromkeys(_NUMBERS, _generate_numeric_queries),
    **dict.fromkeys(("date", "date_nanos"), _generate_date_queries),
    **dict.fromkeys(("flat_object", "flattened"), _generate_flat_object_queries),
    "geo_point": _generate_geo_queries,
    "completion": _generate_completion_queries,
}


def _generate_analyze_requests(
    index: str, fields: Sequence[Field], analyzers: Sequence[str], sources: Sequence[Mapping[str, Any]]
) -> Iterator[Query]:
    def sample_texts(fields: Sequence[Field]) -> list[str]:
        texts = dict.fromkeys(
            value[:_TEXT_MAX] for field in fields for value in field.extract_values(sources) if isinstance(value, str)
        )
        return list(texts)[:_TEXTS_MAX] or [_FALLBACK_TEXT]

    analyzed = [
        candidate
        for candidate in fields
        if _GENERATORS_BY_TYPE.get(candidate.type) is _generate_text_queries or "normalizer" in candidate.mapping
    ]
    named = {
        str(candidate.mapping["search_analyzer"]) for candidate in analyzed if "search_analyzer" in candidate.mapping
    }
    for field in analyzed:
        body = {"field": field.path, "text": sample_texts([field])}
        yield Query(Origin.MADE, (index,), body, ("_analyze",), label="the analyzer of a field", field=field.path)
    for name in sorted({*analyzers, *named}):
        body = {"analyzer": name, "text": sample_texts(analyzed)}
        yield Query(Origin.MADE, (index,), body, ("_analyze",), label=f"the analyzer {name}")


def _generate_write_requests(index: str, fields: Sequence[Field], hits: Hits) -> Iterator[Query]:
    """Yield index requests for sample documents, including at least one for each field that has values."""
    stored = [hit for hit in hits if "_source" in hit]
    first = (next((hit for hit in stored if field.extract_values([hit["_source"]])), None) for field in fields)
    chosen = {hit["_id"]: hit for hit in (*filter(None, first), *stored[:_WRITTEN_MAX])}
    for hit in chosen.values():
        params = {"routing": hit["_routing"]} if "_routing" in hit else {}
        yield Query(Origin.MADE, (index,), hit["_source"], ("_doc", hit["_id"]), params, "a stored document")
