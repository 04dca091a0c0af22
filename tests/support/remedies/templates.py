"""Templates that a later release rejects, each with a document that its index must accept."""

from typing import Any

from shardlift.model.cluster_objects import ObjectKind

KINDS = (ObjectKind.LEGACY_TEMPLATE, ObjectKind.INDEX_TEMPLATE, ObjectKind.COMPONENT_TEMPLATE)
DOCUMENT = {"at": "2020"}


def _map_field(**field: object) -> dict[str, Any]:
    return {"mappings": {"properties": {"at": field}}}


def _map_dynamically(**field: object) -> dict[str, Any]:
    return {"mappings": {"dynamic_templates": [{"times": {"match": "at", "mapping": field}}]}}


# Elasticsearch 7 accepts these, and Elasticsearch 8 does not.
CORRECTABLE = {
    "camel-case": _map_field(type="date", format="dateOptionalTime||epoch_millis"),
    "dynamic-template": _map_dynamically(type="date", format="strictDateOptionalTime"),
    "dynamic-format": {"mappings": {"dynamic_date_formats": ["dateOptionalTime"]}},
    "week-year": _map_field(type="date", format="week_year"),
    "boost": _map_field(type="text", boost=2),
    "field-names-on": {"mappings": {"_field_names": {"enabled": True}}},
    "field-names-off": {"mappings": {"_field_names": {"enabled": False}}},
    "slow-log": {"settings": {"index.search.slowlog.level": "info"}},
    "soft-deletes": {"settings": {"index.soft_deletes.enabled": "false"}},
}
MANUAL = {
    "chained": _map_field(type="text", fields={"a": {"type": "keyword", "fields": {"b": {"type": "keyword"}}}}),
    "string": _map_dynamically(type="string"),
}
# Both accept these.
HARMLESS = {
    "prefixed": _map_field(type="date", format="8date_optional_time"),
    "pattern": _map_field(type="date", format="yyyy||yyyy-MM-dd'T'HH"),
    "metadata": {"mappings": {"_meta": {"format": "dateTime", "boost": 1}}},
    "soft-deletes-on": {"settings": {"index.soft_deletes.enabled": "true"}},
}


def build_template_body(kind: ObjectKind, name: str, contents: dict[str, Any]) -> dict[str, Any]:
    """Return the request body for a template with an alias, which applies to the indices `NAME-*`."""
    contents = {**contents, "aliases": {f"all-{name}": {}}}
    if kind is ObjectKind.LEGACY_TEMPLATE:
        return {"index_patterns": [f"{name}-*"], "order": 3, **contents}
    if kind is ObjectKind.INDEX_TEMPLATE:
        return {"index_patterns": [f"{name}-*"], "priority": 3, "template": contents}
    return {"version": 3, "template": contents}
