"""Conversion of an old index's definition for the version that rebuilds it.

An engine tolerates some definitions only in indices from the previous major version, and reads others differently
there. They are converted only if the new index then behaves exactly as the old one does on that version. Sources: the
checks of the index's creation version in the mappers, `DateFormatter`, `AnalysisModule` and `CommonAnalysisPlugin`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import replace
from typing import Any

from shardlift.model import EngineKind, IndexBody, Version
from shardlift.planning.reindex.date_patterns import find_format_name, has_exact_translation, translate_joda_format
from shardlift.releases.removed_settings import find_removed_setting

_FIRST_STRICT = Version(8, 0, 0)
_VERSION_6_ID = re.compile(r"6\d{6}")
_ANALYZER_FILTERS = re.compile(r"index\.analysis\.analyzer\.[^.]+\.filter")
_DYNAMIC_FORMATS = "dynamic_date_formats"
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
    "**.format",
    "**.locale",
    _DYNAMIC_FORMATS,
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


def is_from_version_6(body: IndexBody) -> bool:
    """Return whether Elasticsearch 6 created the index, so that its date patterns are Joda's."""
    return _VERSION_6_ID.fullmatch(str(body.settings.get("index.version.created"))) is not None


def convert_version_6_definition(body: IndexBody) -> IndexBody:
    """Return a definition from Elasticsearch 6 with java.time patterns, and without the parts that have no effect.

    The result is equivalent only if `find_inexact_date_formats` finds nothing.
    """
    mappings = deepcopy(dict(body.mappings))
    mappings.pop("_all", None)  # version 6 can only disable it
    for _, field in _iter_formatted_fields(mappings):
        field["format"] = translate_joda_format(field["format"])
    if _DYNAMIC_FORMATS in mappings:
        mappings[_DYNAMIC_FORMATS] = [translate_joda_format(formats) for formats in mappings[_DYNAMIC_FORMATS]]
    settings = dict(body.settings)
    if "index.analysis.filter.standard.type" not in settings:  # the built-in filter of that name does nothing
        for key in filter(_ANALYZER_FILTERS.fullmatch, body.settings):
            names = settings[key] if isinstance(settings[key], list) else settings[key].split(",")
            settings[key] = [name.strip() for name in names if name.strip() != "standard"]
    return replace(body, settings=settings, mappings=mappings)


def list_date_formats(mappings: Mapping[str, Any]) -> list[tuple[str, str, str]]:
    """Return the name, format and locale of each field and dynamic template, and of each dynamic date format."""
    fields = _iter_formatted_fields(mappings)
    return [
        *((name, field["format"], str(field.get("locale", ""))) for name, field in fields),
        *((_DYNAMIC_FORMATS, formats, "") for formats in mappings.get(_DYNAMIC_FORMATS, ())),
    ]


def find_inexact_date_formats(mappings: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the name and format of each part of a version 6 mapping whose format has no java.time equivalent."""
    formats = list_date_formats(mappings)
    return [(name, text) for name, text, locale in formats if not has_exact_translation(text, locale)]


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
            field["format"] = "||".join(find_format_name(part) or part for part in field["format"].split("||"))
        if field.get("type") == "dense_vector":  # from 8.11, a new index would index and normalize it by default
            field.setdefault("index", False)
    return mappings


def _iter_formatted_fields(mappings: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the fields and dynamic templates that have a date format. Runtime fields always use java.time."""
    fields = _iter_fields(mappings, runtime=False)
    return ((name, field) for name, field in fields if isinstance(field.get("format"), str))


def _iter_fields(
    parent: Mapping[str, Any], prefix: str = "", *, runtime: bool = True
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and definition of each field, multi-field, runtime field and dynamic template."""
    optional = ("runtime",) if runtime else ()
    children = [item for key in ("properties", "fields", *optional) for item in _get_objects(parent, key).items()]
    for entry in parent.get("dynamic_templates", ()):
        children += [(name, body[key]) for name, body in entry.items() for key in ("mapping", *optional) if key in body]
    for name, field in children:
        yield prefix + name, field
        yield from _iter_fields(field, f"{prefix}{name}.", runtime=runtime)


def _get_objects(parent: Mapping[str, Any], key: str) -> dict[str, dict[str, Any]]:
    """Return the objects under a key. Elasticsearch 7 stores dynamic templates even if they are malformed."""
    section = parent.get(key)
    items = section.items() if isinstance(section, dict) else ()
    return {name: value for name, value in items if isinstance(value, dict)}
