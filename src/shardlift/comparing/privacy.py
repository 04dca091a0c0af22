"""Takes the values of documents and queries out of a query, and out of what an engine says about it.

Only words that are known to be no data stay: `names` of the mappings, and the words of the query language.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from typing import Any

from shardlift.model.comparison import Query

HIDDEN = "?"
_KEYWORD = re.compile(r"[a-z_]{1,40}")
_SETTING = re.compile(r"[a-z]{1,30}(?:[._][a-z]{1,30}){1,8}")
_DATE_FORMAT = re.compile(r"[A-Za-z_|:/.,' -]{1,60}")
_WORD = re.compile(r"\w+")
_TEXT_MAX = 1000
# Below these, the application chooses the names; below the others, all is data.
_NAMING = frozenset({"aggs", "aggregations", "filters", "suggest", "script_fields", "runtime_mappings", "sources"})
_DATA = frozenset({"params", "document", "documents", "doc", "like", "unlike", "meta", "after", "contexts", "ext"})
# Their keys are fields, whatever they are called.
_ON_FIELDS = frozenset({
    "term", "terms", "match", "match_phrase", "match_phrase_prefix", "match_bool_prefix", "prefix", "wildcard",
    "regexp", "fuzzy", "common", "span_term",
})  # fmt: skip
_NAMES_FIELD = frozenset({"field", "fields", "default_field", "path", "sort", "docvalue_fields", "analyzer"})
_COUNTS = frozenset({"size", "from", "terminate_after"})
_CHOICES = frozenset({
    "asc", "desc", "and", "or", "_id", "_doc", "_score", "year", "quarter", "month", "week", "day", "hour", "minute",
    "best_fields", "most_fields", "cross_fields", "phrase",
})  # fmt: skip
# Engines say these all the time, so they show nothing of a document that has them too.
_USUAL = frozenset({
    "a", "an", "and", "at", "be", "by", "can", "date", "failed", "field", "for", "format", "in", "is", "it", "no",
    "not", "of", "on", "or", "parse", "query", "the", "to", "type", "use", "value", "with", "you",
})  # fmt: skip
_CLOSING = {"[": "]", "{": "}", "(": ")", "<": ">", '"': '"', "'": "'", "`": "`"}


def shape(query: Query, names: Collection[str]) -> Any:
    """Return the body without its values. A document has no shape."""
    return HIDDEN if query.writes else _shape(query.body, names, "", "")


def shape_text(query: Query, names: Collection[str]) -> str:
    """Return the request on one line, without its values and its indices."""
    if query.writes:
        return ""
    endpoint = "/".join(one if one.startswith("_") or one == "template" else HIDDEN for one in query.endpoint)
    params = "&".join(f"{key if _KEYWORD.fullmatch(key) else HIDDEN}={HIDDEN}" for key in query.params)
    body = {key: one for key, one in shape(query, names).items() if not (query.label and key == "_source")}
    return f"{endpoint}{'?' * bool(params)}{params} {json.dumps(body, ensure_ascii=False)}"[:_TEXT_MAX]


def _shape(value: Any, names: Collection[str], key: str, above: str) -> Any:
    if isinstance(value, list):
        return list({json.dumps(one): one for one in (_shape(one, names, key, above) for one in value)}.values())
    if isinstance(value, dict) and key not in _DATA:
        found = {}
        for at, (name, inner) in enumerate(value.items(), 1):
            chosen = key in _NAMING and name != "filters"
            known = name in names or (_KEYWORD.fullmatch(name) and not (key in _ON_FIELDS and "field" not in value))
            found[name if known and not chosen else f"{HIDDEN}{at}"] = _shape(inner, names, "" if chosen else name, key)
        return found
    if not above and key in _COUNTS and isinstance(value, int):
        return value
    if isinstance(value, str) and value.startswith("~") and (above == "regexp" or key in {"include", "exclude"}):
        return f"~{HIDDEN}"
    if not isinstance(value, str) or (above in _ON_FIELDS and (key != "field" or key in names)):
        return HIDDEN
    plain = value in names and key in _NAMES_FIELD
    chosen_word = value in _CHOICES and key not in {"query", "value", "text", "gt", "gte", "lt", "lte", "from", "to"}
    return value if plain or chosen_word or (key == "format" and _DATE_FORMAT.fullmatch(value)) else HIDDEN


def masked(text: str, query: Query, names: Collection[str]) -> str:
    """Return the engine's words about this query without values, also without those of documents that it has met."""
    kept = set(_texts(shape(query, names)))
    values = {*_texts([query.body, list(query.params.values()), query.endpoint[1:]])} - kept - {*names}
    words = {word for one in values for word in _WORD.findall(one.casefold())} - _USUAL

    def outside(found: re.Match[str]) -> str:
        return HIDDEN if found[0].casefold() in words or any(map(str.isdigit, found[0])) else found[0]

    def inside(part: str) -> str:
        harmless = _SETTING.fullmatch(part) and not any(part in one for one in values)
        return part if part in names or part in kept or harmless else HIDDEN

    return "".join(
        f"{part[0]}{inside(part[1:-1])}{_CLOSING[part[0]]}" if enclosed else _WORD.sub(outside, part)
        for part, enclosed in _parts(text[:_TEXT_MAX])
    )


def cause_of(text: str, query: Query, names: Collection[str]) -> str:
    """Return what stays the same in the engine's words if the same cause hits another query or field."""
    kept = set(keys_of(shape(query, names))) - {*names}
    return "".join(
        (part if part[1:-1] in kept else HIDDEN) if enclosed else "".join(one for one in part if not one.isdigit())
        for part, enclosed in _parts(text[:_TEXT_MAX])
    )


def _parts(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each part of the text, and whether brackets or quotes enclose it. One that stays open takes the rest."""
    at = done = 0
    while at < len(text):
        opening = text[at]
        if opening not in _CLOSING or (opening == "'" and text[at - 1 : at].isalnum()):
            at += 1
            continue
        yield text[done:at], False
        done, depth = at, 1
        while depth and (at := at + 1) < len(text):
            depth += -1 if text[at] == _CLOSING[opening] else text[at] == opening
        yield text[done : at + 1] + HIDDEN * bool(depth), True
        at = done = at + 1
    yield text[done:], False


def keys_of(value: Any) -> Iterator[str]:
    """Yield the keys of JSON, at all levels."""
    for key, inner in value.items() if isinstance(value, dict) else ():
        yield key
        yield from keys_of(inner)
    for inner in value if isinstance(value, list) else ():
        yield from keys_of(inner)


def _texts(value: Any) -> Iterator[str]:
    """Yield all keys and values of JSON."""
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple):
        for one in value:
            yield from _texts(one)
    else:
        yield str(value)
