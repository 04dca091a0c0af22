"""Conversion of an old index's definition for the version that rebuilds it.

Elasticsearch 8 tolerates some definitions only in indices from version 7. They are converted only if the new index then
behaves exactly as the old one does on that version. Sources: the checks of `IndexVersions.V_8_0_0` in its mappers,
`DateFormatter` and `CommonAnalysisPlugin`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import replace
from typing import Any

from shardlift.model import EngineKind, IndexBody, Version
from shardlift.releases.removed_settings import find_removed_setting

_FIRST_STRICT = Version(8, 0, 0)
_DATE_FORMAT_WORDS = frozenset(
    {"basic", "date", "day", "fraction", "hour", "millis", "minute", "month", "nanos", "no", "optional", "ordinal"}
    | {"second", "strict", "t", "time", "week", "weekyear", "year"}
)
_ANALYSIS_TYPE = re.compile(r"index\.analysis\.(tokenizer|filter)\.[^.]+\.type")
_RENAMED_ANALYSIS_TYPES = {"nGram": "ngram", "edgeNGram": "edge_ngram"}
_PREFIX_TREE_PARAMETERS = ("tree", "tree_levels", "strategy", "precision", "distance_error_pct", "points_only")
_COMPLETION_CONTEXTS_MAX = 10

INSPECTED_MAPPING_PATHS = (
    "_source",
    "_field_names",
    "dynamic_templates.*.mapping.type",
    "**.fields.*.fields",
    "**.contexts.name",
    *(f"**.{name}" for name in _PREFIX_TREE_PARAMETERS),
)
"""The parts of a mapping that can prevent a rebuild, in `filter_path` syntax."""


def convert_definition(body: IndexBody, engine: EngineKind, version: Version) -> IndexBody:
    """Return the definition with which this release can create an equivalent index."""
    settings = {}
    for key, value in body.settings.items():
        removed = find_removed_setting(key, engine, version)
        if removed is None or removed.consequence:
            settings[key] = value
        elif removed.new:  # other removed settings already have no effect on this release
            settings[removed.rename_key(key)] = value
    if not _is_strict(engine, version):
        return replace(body, settings=settings)
    for key in filter(_ANALYSIS_TYPE.fullmatch, settings):
        settings[key] = _RENAMED_ANALYSIS_TYPES.get(settings[key], settings[key])
    return replace(body, settings=settings, mappings=_convert_mappings(body.mappings))


def iter_unconvertible_parts(mappings: Mapping[str, Any], engine: EngineKind, version: Version) -> Iterator[str]:
    """Describe each part of the mapping that this release rejects in a new index and has no exact equivalent."""
    if not _is_strict(engine, version):
        return
    if mappings.get("_field_names", {}).get("enabled") is False:
        yield "_field_names is disabled"
    for name, field in _iter_fields(mappings):
        if any(_get_objects(subfield, "fields") for subfield in _get_objects(field, "fields").values()):
            yield f"{name} has a multi-field within a multi-field"
        if used := [parameter for parameter in _PREFIX_TREE_PARAMETERS if parameter in field]:
            yield f"{name} has the geo_shape parameter {used[0]}"
        if isinstance(contexts := field.get("contexts"), list) and len(contexts) > _COMPLETION_CONTEXTS_MAX:
            yield f"{name} has more than {_COMPLETION_CONTEXTS_MAX} completion contexts"
        if field.get("type") == "string":
            yield f"the dynamic template {name} has the type string"


def _is_strict(engine: EngineKind, version: Version) -> bool:
    return engine is EngineKind.ELASTICSEARCH and version >= _FIRST_STRICT


def _convert_mappings(original: Mapping[str, Any]) -> dict[str, Any]:
    mappings = deepcopy(dict(original))
    if mappings.get("_field_names") == {"enabled": True}:  # the default
        del mappings["_field_names"]
    for _, field in _iter_fields(mappings):
        field.pop("boost", None)  # Elasticsearch 8 ignores it in the old index too
        if isinstance(field.get("format"), str):
            field["format"] = _convert_date_format(field["format"])
    return mappings


def _convert_date_format(formats: str) -> str:
    """Replace names such as `dateOptionalTime` with their current spelling. Patterns such as `yyyyMMdd` stay."""

    def convert_name(name: str) -> str:
        words = re.sub(r"[A-Z]", r"_\g<0>", name.removeprefix("8")).lower()
        return words if _DATE_FORMAT_WORDS.issuperset(words.split("_")) else name

    return "||".join(map(convert_name, formats.split("||")))


def _iter_fields(parent: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and definition of each field, multi-field, runtime field and dynamic template."""
    children = [item for key in ("properties", "fields", "runtime") for item in _get_objects(parent, key).items()]
    for entry in parent.get("dynamic_templates", ()):
        children += [(name, body[key]) for name, body in entry.items() for key in ("mapping", "runtime") if key in body]
    for name, field in children:
        yield prefix + name, field
        yield from _iter_fields(field, f"{prefix}{name}.")


def _get_objects(parent: Mapping[str, Any], key: str) -> dict[str, dict[str, Any]]:
    """Return the objects under a key. Elasticsearch 7 stores dynamic templates even if they are malformed."""
    section = parent.get(key)
    items = section.items() if isinstance(section, dict) else ()
    return {name: value for name, value in items if isinstance(value, dict)}
