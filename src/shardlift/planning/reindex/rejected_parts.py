"""The table of mapping parameters and analysis settings that a release rejects in a new index.

Index rebuilds and the check of templates both use it. Sources: the checks of the index's creation version in the
mappers, `DateFormatter`, `AnalysisModule` and `CommonAnalysisPlugin`.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property, partial
from typing import Any

from shardlift.model import EngineKind, Version
from shardlift.planning.reindex.date_patterns import find_format_name
from shardlift.planning.reindex.mapping_fields import DYNAMIC_DATE_FORMATS, get_objects, iter_fields

PREFIX_TREE_PARAMETERS = ("tree", "tree_levels", "strategy", "precision", "distance_error_pct", "points_only")
_ANALYZER_FILTERS = re.compile(r"index\.analysis\.analyzer\.[^.]+\.filter")
_ANALYSIS_TYPE = re.compile(r"index\.analysis\.(tokenizer|filter)\.[^.]+\.type")
_RENAMED_ANALYSIS_TYPES = {"nGram": "ngram", "edgeNGram": "edge_ngram"}
_RENAMED_DATE_FORMATS = {"week_year": "weekyear"}
_COMPLETION_CONTEXTS_MAX = 10


class Correction(Enum):
    """How well a rejected part can be corrected automatically."""

    EXACT = auto()
    """The new index behaves as the old one does on the new release."""
    APPROXIMATE = auto()
    MANUAL = auto()


@dataclass(frozen=True, slots=True)
class RejectedPart:
    """A part of an index definition that a release rejects. `advice` is the edit that corrects it."""

    description: str
    advice: str
    correction: Correction = Correction.EXACT


@dataclass
class Draft:
    """A copy of an index's flat settings and typeless mappings, which the checks correct in place."""

    settings: dict[str, Any]
    mappings: dict[str, Any]

    @cached_property
    def fields(self) -> list[tuple[str, dict[str, Any]]]:
        return list(iter_fields(self.mappings))


def correct_rejected_parts(
    settings: Mapping[str, Any], mappings: Mapping[str, Any], engine: EngineKind, version: Version
) -> tuple[Draft, list[RejectedPart]]:
    """Return the definition with all automatic corrections for a release, and the parts that the release rejects."""
    draft = Draft(dict(settings), deepcopy(dict(mappings)))
    checks = (check for check, first in _CHECKS if engine in first and version >= first[engine])
    return draft, [part for check in checks for part in check(draft)]


def _remove_all_field(draft: Draft) -> Iterator[RejectedPart]:
    if draft.mappings.pop("_all", None) is not None:  # version 6 can only disable it
        yield RejectedPart("_all is configured", "remove _all")


def _remove_standard_filter(draft: Draft) -> Iterator[RejectedPart]:
    """Remove the built-in token filter of that name, which does nothing."""
    if "index.analysis.filter.standard.type" in draft.settings:
        return
    for key in filter(_ANALYZER_FILTERS.fullmatch, draft.settings):
        value = draft.settings[key]
        names = [name.strip() for name in (value if isinstance(value, list) else str(value).split(","))]
        if "standard" in names:
            draft.settings[key] = [name for name in names if name != "standard"]
            yield RejectedPart(f"{key} has the filter standard", "remove the filter standard")


def _rename_analysis_types(kind: str, draft: Draft) -> Iterator[RejectedPart]:
    for key, old in draft.settings.items():
        match = _ANALYSIS_TYPE.fullmatch(key)
        if match and match[1] == kind and (new := _RENAMED_ANALYSIS_TYPES.get(str(old))):
            draft.settings[key] = new
            yield RejectedPart(f"{key} is {old}", f"replace {old} with {new}")


def _rename_date_formats(draft: Draft) -> Iterator[RejectedPart]:
    parts: list[RejectedPart] = []

    def rename(owner: str, formats: str) -> str:
        names = [(old, _find_current_format_name(old)) for old in formats.split("||")]
        parts.extend(
            RejectedPart(f"{owner} has the date format {old}", f"replace {old} with {new}")
            for old, new in names
            if new != old
        )
        return "||".join(new for _, new in names)

    for name, field in draft.fields:
        if isinstance(field.get("format"), str):
            field["format"] = rename(name, field["format"])
    if isinstance(dynamic := draft.mappings.get(DYNAMIC_DATE_FORMATS), list):
        dynamic[:] = [rename(DYNAMIC_DATE_FORMATS, str(formats)) for formats in dynamic]
    yield from parts


def _find_current_format_name(text: str) -> str:
    name = find_format_name(text)
    if name is None:
        return text
    return _RENAMED_DATE_FORMATS.get(name, text if text.islower() else name)


def _remove_boost(draft: Draft) -> Iterator[RejectedPart]:
    for name, field in draft.fields:
        if field.pop("boost", None) is not None:  # Elasticsearch 8 ignores it in the old index too
            yield RejectedPart(f"{name} has the parameter boost", "remove boost, and boost in your queries instead")


def _remove_field_names(draft: Draft) -> Iterator[RejectedPart]:
    if "enabled" not in (draft.mappings.get("_field_names") or ()):
        return
    if str(draft.mappings.pop("_field_names")["enabled"]).lower() == "true":  # the default
        yield RejectedPart("_field_names has the parameter enabled", "remove _field_names")
    else:
        yield RejectedPart("_field_names is disabled", "remove _field_names", Correction.APPROXIMATE)


def _find_unsupported_fields(draft: Draft) -> Iterator[RejectedPart]:
    manual = partial(RejectedPart, correction=Correction.MANUAL)
    for name, field in draft.fields:
        if any(get_objects(subfield, "fields") for subfield in get_objects(field, "fields").values()):
            yield manual(f"{name} has a multi-field within a multi-field", f"move the inner multi-field up to {name}")
        is_shape = field.get("type", "geo_shape") == "geo_shape"  # a partial mapping has no types
        if is_shape and (used := [parameter for parameter in PREFIX_TREE_PARAMETERS if parameter in field]):
            yield manual(f"{name} has the geo_shape parameter {used[0]}", f"remove {', '.join(used)} from {name}")
        if isinstance(contexts := field.get("contexts"), list) and len(contexts) > _COMPLETION_CONTEXTS_MAX:
            description = f"{name} has more than {_COMPLETION_CONTEXTS_MAX} completion contexts"
            yield manual(description, f"remove contexts from {name}")
        if field.get("type") == "string":
            yield manual(f"the dynamic template {name} has the type string", "replace string with text or keyword")


_AFTER_6 = {EngineKind.ELASTICSEARCH: Version(7, 0, 0), EngineKind.OPENSEARCH: Version(1, 0, 0)}
_ELASTICSEARCH_8 = {EngineKind.ELASTICSEARCH: Version(8, 0, 0)}
# Each check, with the first release of each engine that rejects what it finds.
_CHECKS: tuple[tuple[Callable[[Draft], Iterator[RejectedPart]], Mapping[EngineKind, Version]], ...] = (
    (_remove_all_field, _AFTER_6),
    (_remove_standard_filter, _AFTER_6),
    (partial(_rename_analysis_types, "tokenizer"), {**_ELASTICSEARCH_8, EngineKind.OPENSEARCH: Version(3, 0, 0)}),
    (partial(_rename_analysis_types, "filter"), _ELASTICSEARCH_8),
    (_rename_date_formats, _ELASTICSEARCH_8),
    (_remove_boost, _ELASTICSEARCH_8),
    (_remove_field_names, _ELASTICSEARCH_8),
    (_find_unsupported_fields, _ELASTICSEARCH_8),
)
