"""Compares the index that the engine has created with the definition that was requested.

Every difference counts, except for what is known to be the engine's own doing. An unknown addition therefore prevents
a rebuild, instead of changing the index unnoticed.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from shardlift.model import IndexBody
from shardlift.planning.reindex.definitions import follows_node_count
from shardlift.planning.reindex.templates import MatchingTemplate

# What the engine adds to a new index, or keeps elsewhere. Sources: `MetadataCreateIndexService`, `DataTier`.
_ENGINE_SETTINGS = re.compile(
    r"index\.(uuid|creation_date|provided_name|version\..*|number_of_shards|number_of_replicas|number_of_routing_shards"
    r"|soft_deletes\.enabled|routing\.allocation\.include\._tier_preference|replication\.type|remote_store\..*)"
)
_SUBFIELDS = ("properties", "fields")


def find_setting_corrections(
    requested: IndexBody, created: IndexBody, templates: Sequence[MatchingTemplate]
) -> dict[str, Any]:
    """Return the update that would give the created index the requested settings. None removes a setting.

    `templates` are those that the engine has applied.
    """
    corrections = {}
    for key in sorted({*requested.settings, *created.settings}):
        wanted, actual = requested.settings.get(key), created.settings.get(key)
        is_engine_default = (
            not (wanted and actual)
            and _ENGINE_SETTINGS.fullmatch(key)
            and not any(key in template.settings for template in templates)
        )
        if wanted != actual and not is_engine_default and not follows_node_count(requested, key):
            corrections[key] = wanted
    return corrections


def list_differences(requested: IndexBody, created: IndexBody, templates: Sequence[MatchingTemplate]) -> list[str]:
    """Name each setting, alias and part of the mapping in which the created index differs."""
    is_templated = any(template.has_mappings for template in templates)
    mapping_paths = _iter_mapping_differences(requested.mappings, created.mappings, is_templated=is_templated)
    return [
        *(f"the setting {key}" for key in find_setting_corrections(requested, created, templates)),
        *(f"{path} in the mapping" for path in mapping_paths),
        *(f"the alias {alias}" for alias in sorted(requested.aliases.keys() ^ created.aliases.keys())),
    ]


def _iter_mapping_differences(
    requested: Mapping[str, Any], created: Mapping[str, Any], prefix: str = "", *, is_templated: bool
) -> Iterator[str]:
    """Yield the paths that differ in a mapping or a field.

    The engine omits parameters that have their default value, and spells out or rewrites others within a field. Such a
    parameter counts only if a template can have added it. No field or type may differ in any case.
    """
    for key in sorted(created.keys() - _SUBFIELDS):
        is_added = key not in requested and created[key] not in ({}, []) and (key, created[key]) != ("type", "object")
        if key == "type":
            differs = created[key] != requested.get(key, "object")
        elif is_templated:
            differs = is_added or (key in requested and _has_additions(requested[key], created[key]))
        else:
            differs = is_added and not prefix
        if differs:
            yield prefix + key
    for section in _SUBFIELDS:
        wanted, actual = requested.get(section, {}), created.get(section, {})
        yield from (prefix + name for name in sorted(wanted.keys() ^ actual.keys()))
        for name in sorted(wanted.keys() & actual.keys()):
            yield from _iter_mapping_differences(
                wanted[name], actual[name], f"{prefix}{name}.", is_templated=is_templated
            )


def _has_additions(requested: object, created: object) -> bool:
    """Return whether a parameter has more entries. A template cannot replace a value that the request has."""
    if isinstance(requested, Mapping) and isinstance(created, Mapping):
        return any(key not in requested or _has_additions(requested[key], created[key]) for key in created)
    if isinstance(requested, list) and isinstance(created, list):
        return len(created) > len(requested) or any(map(_has_additions, requested, created, strict=False))
    return False
