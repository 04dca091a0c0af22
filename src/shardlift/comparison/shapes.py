"""The shape of a query: its field names, operators and types, with `?` for each value."""

import json
import re
from collections.abc import Mapping
from typing import Any

from shardlift.model.comparison import Query

HIDDEN = "?"
_TEXT_MAX = 1000
# Placeholders for application-defined keys in a path.
_FIELD = "<field>"
_AGGREGATION = "<aggregation>"
_LABEL = "<label>"
_AGGREGATIONS = frozenset({"aggs", "aggregations", "sources", "suggest"})
_DATA = frozenset({
    "params", "document", "documents", "doc", "docs", "like", "unlike", "meta", "after", "contexts", "ext", "pipeline",
    "tokens", "query_tokens", "query_vector",
})  # fmt: skip
_KEYED_BY_FIELD = frozenset({
    "term", "terms", "terms_set", "match", "match_phrase", "match_phrase_prefix", "match_bool_prefix", "prefix",
    "wildcard", "regexp", "fuzzy", "common", "span_term", "range", "geo_distance", "_geo_distance",
})  # fmt: skip
_FIELD_OPTIONS = frozenset({
    "field", "fields", "default_field", "path", "sort", "docvalue_fields", "stored_fields", "_source", "includes",
    "excludes", "df", "matched_fields", "minimum_should_match_field",
})  # fmt: skip
_OPTIONS = _FIELD_OPTIONS | {
    "type", "parent_type", "value_type", "unmapped_type", "numeric_type", "search_type", "operator", "default_operator",
    "order", "mode", "score_mode", "boost_mode", "modifier", "relation", "format", "analyzer", "lang", "flags",
    "interval", "calendar_interval", "fixed_interval", "fuzziness", "rewrite", "execution_hint", "search_pipeline",
}  # fmt: skip
_COUNTS = frozenset({"size", "from", "terminate_after"})
_PATTERN_LITERAL = re.compile(r"(?:\\.?|\.(?![*+])|[^\\~*+|&().])+")
_QUERY_STRING = re.compile(
    r'(?P<phrase>"(?:[^"\\]|\\.?)*"?)'
    r"|/(?P<pattern>(?:[^/\\]|\\.?)*)/?"
    r"|(?P<field>_exists_:[\w.@]{1,200}|(?:[^\W\d]|@)[\w.@-]{0,200}:)"
    r'|(?![-+])(?:\\.?|[^\s\\"!(){}\[\]^~*<>=|&])+'
)
_SCRIPT = re.compile(
    r"(?P<comment>//[^\n]*|/\*(?:[^*]|\*(?!/))*(?:\*/)?)"
    r"|(?P<code>(?:doc|ctx|params|_source)\[['\"][\w.@-]{1,200}['\"]\]|\.[A-Za-z_]\w*)"
    r"|'(?:[^'\\]|\\.?)*'?|\"(?:[^\"\\]|\\.?)*\"?|/[^\s/](?:[^/\n]){0,200}/|\w+"
)
_SCRIPT_WORDS = frozenset({
    "doc", "ctx", "params", "state", "states", "_score", "_value", "emit", "if", "else", "for", "while", "in", "return",
    "new", "null", "instanceof", "def", "int", "long", "float", "double", "boolean", "String", "List", "Map", "Math",
    "Instant", "ZonedDateTime", "ZoneId", "DateTimeFormatter", "ChronoUnit", "Integer", "Long", "Double",
})  # fmt: skip
_REPEATED = re.compile(r"\?(?: \?)+")


def extract_query_shape(query: Query) -> dict[str, Any]:
    """Return the query body with its values masked, or an empty dict for a document write."""
    return {} if query.is_write else _mask_object(query.body, ("", ""))


def format_query_shape(query: Query) -> str:
    """Format the request on one line, with values masked and index names omitted."""
    if query.is_write or query.creates_index:
        return ""
    params = "&".join(f"{key}={value}" for key, value in _mask_object(query.params, ("", "")).items())
    body = {key: value for key, value in extract_query_shape(query).items() if not (query.label and key == "_source")}
    return f"{'/'.join(query.endpoint)}{'?' * bool(params)}{params} {json.dumps(body, ensure_ascii=False)}"[:_TEXT_MAX]


def _mask_object(value: Mapping[str, Any], path: tuple[str, ...]) -> dict[str, Any]:
    masked = {}
    for number, (name, inner) in enumerate(value.items(), 1):
        if path[-1] in _AGGREGATIONS or path[-2:] == ("filters", "filters"):
            masked[f"{HIDDEN}{number}"] = _mask_value(
                inner, (*path[-2:], _LABEL if path[-1] == "filters" else _AGGREGATION)
            )
        else:
            is_field = path[-1] in _KEYED_BY_FIELD and path[-2] != _AGGREGATION
            masked[name] = _mask_value(inner, (*path[-2:], _FIELD if is_field else name))
    return masked


def _mask_value(value: Any, path: tuple[str, ...]) -> Any:
    """Mask a JSON value according to `path`, the last three keys that lead to it."""
    if path[-1] in _DATA:
        return HIDDEN
    if isinstance(value, list):
        inner = (*path[1:], _LABEL) if path[-1] == "filters" else path  # anonymous filters
        return list({json.dumps(item): item for item in [_mask_value(masked, inner) for masked in value]}.values())
    if isinstance(value, dict):
        return _mask_object(value, path)
    if isinstance(value, str):
        return _mask_text(value[:_TEXT_MAX], *path)
    return value if not path[-2] and path[-1] in _COUNTS else HIDDEN


def _mask_text(text: str, grandparent: str, parent: str, key: str) -> str:
    in_script = parent.endswith("script")
    if (
        key in _OPTIONS
        or (parent in {"sort", "order"} and text in {"asc", "desc"})
        or (key == "id" and (in_script or not parent))
    ):
        return text
    if key.endswith("script") or (in_script and key in {"source", "inline"}):
        return " ".join(_SCRIPT.sub(_mask_script_token, text).split())
    if (parent, key) in {("query_string", "query"), ("simple_query_string", "query"), ("", "q")}:
        has_fields = parent != "simple_query_string"
        return _REPEATED.sub(HIDDEN, _QUERY_STRING.sub(lambda match: _mask_term(match, has_fields=has_fields), text))
    if {grandparent, parent} & {"regexp", "wildcard"} or key in {"include", "exclude"}:
        return _PATTERN_LITERAL.sub(HIDDEN, text)
    return HIDDEN


def _mask_script_token(match: re.Match[str]) -> str:
    return "" if match["comment"] else match[0] if match["code"] or match[0] in _SCRIPT_WORDS else HIDDEN


def _mask_term(match: re.Match[str], *, has_fields: bool) -> str:
    if match["pattern"]:
        return f"/{_PATTERN_LITERAL.sub(HIDDEN, match['pattern'])}/"
    if (match["field"] and has_fields) or match[0] in {"AND", "OR", "NOT", "TO"}:
        return match[0]
    return f'"{HIDDEN}"' if match["phrase"] else HIDDEN
