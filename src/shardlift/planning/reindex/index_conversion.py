"""Conversion of an old index's definition for the version that rebuilds it.

An engine tolerates some definitions only in indices from the previous major version, and reads others differently
there. They are converted only if the new index then behaves exactly as the old one does on that version.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from shardlift.model import EngineKind, IndexBody, Version
from shardlift.planning.reindex.date_patterns import has_exact_translation, translate_joda_format
from shardlift.planning.reindex.mapping_fields import DYNAMIC_DATE_FORMATS, iter_fields
from shardlift.planning.reindex.rejected_parts import PREFIX_TREE_PARAMETERS, Correction, correct_rejected_parts
from shardlift.releases.removed_settings import find_removed_setting

_ELASTICSEARCH_8 = Version(8, 0, 0)
_FIRST_AFTER_6 = Version(7, 0, 0)
_VERSION_6_ID = re.compile(r"6\d{6}")

INSPECTED_MAPPING_PATHS = (
    "_source",
    "_field_names",
    "dynamic_templates.*.mapping.type",
    "**.fields.*.fields",
    "**.contexts.name",
    "**.format",
    "**.locale",
    DYNAMIC_DATE_FORMATS,
    *(f"**.{name}" for name in PREFIX_TREE_PARAMETERS),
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
    draft, _ = correct_rejected_parts(settings, body.mappings, engine, version)
    if engine is EngineKind.ELASTICSEARCH and version >= _ELASTICSEARCH_8:
        for _, field in draft.fields:
            if field.get("type") == "dense_vector":  # from 8.11, a new index would index and normalize it by default
                field.setdefault("index", False)
    return replace(body, settings=draft.settings, mappings=draft.mappings)


def is_from_version_6(body: IndexBody) -> bool:
    """Return whether Elasticsearch 6 created the index, so that its date patterns are Joda's."""
    return _VERSION_6_ID.fullmatch(str(body.settings.get("index.version.created"))) is not None


def convert_version_6_definition(body: IndexBody) -> IndexBody:
    """Return a definition from Elasticsearch 6 with java.time patterns, and without the parts that have no effect.

    The result is equivalent only if `find_inexact_date_formats` finds nothing.
    """
    draft, _ = correct_rejected_parts(body.settings, body.mappings, EngineKind.ELASTICSEARCH, _FIRST_AFTER_6)
    mappings = draft.mappings
    for _, field in _iter_formatted_fields(mappings):
        field["format"] = translate_joda_format(field["format"])
    if DYNAMIC_DATE_FORMATS in mappings:
        mappings[DYNAMIC_DATE_FORMATS] = [translate_joda_format(formats) for formats in mappings[DYNAMIC_DATE_FORMATS]]
    return replace(body, settings=draft.settings, mappings=mappings)


def list_date_formats(mappings: Mapping[str, Any]) -> list[tuple[str, str, str]]:
    """Return the name, format and locale of each field and dynamic template, and of each dynamic date format."""
    fields = _iter_formatted_fields(mappings)
    return [
        *((name, field["format"], str(field.get("locale", ""))) for name, field in fields),
        *((DYNAMIC_DATE_FORMATS, formats, "") for formats in mappings.get(DYNAMIC_DATE_FORMATS, ())),
    ]


def find_inexact_date_formats(mappings: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the name and format of each part of a version 6 mapping whose format has no java.time equivalent."""
    formats = list_date_formats(mappings)
    return [(name, text) for name, text, locale in formats if not has_exact_translation(text, locale)]


def iter_unconvertible_parts(mappings: Mapping[str, Any], engine: EngineKind, version: Version) -> Iterator[str]:
    """Describe each part of the mapping that this release rejects in a new index and has no exact equivalent."""
    _, parts = correct_rejected_parts({}, mappings, engine, version)
    return (part.description for part in parts if part.correction is not Correction.EXACT)


def _iter_formatted_fields(mappings: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the fields and dynamic templates that have a date format. Runtime fields always use java.time."""
    fields = iter_fields(mappings, runtime=False)
    return ((name, field) for name, field in fields if isinstance(field.get("format"), str))
