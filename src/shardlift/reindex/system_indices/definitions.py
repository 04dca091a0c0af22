"""Index definitions and settings for use during and after the rebuild of a system index."""

import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from shardlift.model import WRITE_BLOCK, IndexBody
from shardlift.model.system_indices import SavedIndex
from shardlift.planning.reindex.definitions import build_replacement_index

_DEFAULT_PIPELINE = "index.default_pipeline"
_FINAL_PIPELINE = "index.final_pipeline"
# A write block would stop Shardlift too. A default pipeline that does not exist stops only the other clients.
_MISSING_PIPELINE = "shardlift-is-rebuilding-this-index"


def build_ingest_blocked_index(old: IndexBody) -> IndexBody:
    """Build the definition of the new index, which rejects other clients' documents until it is complete."""
    new = build_replacement_index(old, old.name)
    guard = {_DEFAULT_PIPELINE: _MISSING_PIPELINE, _FINAL_PIPELINE: "_none"}
    return replace(new, settings={**new.settings, **guard}, aliases=old.aliases)


def build_validation_index(old: IndexBody) -> IndexBody:
    """Build the definition of an empty trial index, to test whether the engine accepts the real one.

    The trial name starts with the old index's name, so that the same index templates apply. The aliases are renamed,
    and are included only to validate their filters.
    """
    name = f"{old.name}-shardlift-trial"
    aliases = {f"{name}-{number}": fields for number, fields in enumerate(old.aliases.values())}
    return replace(build_ingest_blocked_index(old), name=name, aliases=aliases)


def build_token_index() -> IndexBody:
    """Build the definition of the empty index that permits one delete request. Its name is never used again."""
    settings = {"index.number_of_shards": "1", "index.number_of_replicas": "0", "index.hidden": "true"}
    return IndexBody(f".shardlift-token-{secrets.token_hex(8)}", settings)


def build_final_settings(saved: SavedIndex) -> dict[str, object]:
    """Build the settings update that restores the original pipelines and write block."""
    pipelines = {key: saved.definition.settings.get(key) for key in (_DEFAULT_PIPELINE, _FINAL_PIPELINE)}
    return pipelines | ({WRITE_BLOCK: "true"} if saved.blocked else {})


def demote_write_aliases(index: IndexBody, refusal: str) -> IndexBody:
    """Return the index with `is_write_index` disabled on aliases that already have another write index.

    `refusal` is the engine's error message, which identifies these aliases.
    """
    conflicting = [name for name in index.aliases if f"alias [{name}] has more than one write index" in refusal]
    demoted = {name: {**index.aliases[name], "is_write_index": False} for name in conflicting}
    return replace(index, aliases={**index.aliases, **demoted})


def is_guarded(index: IndexBody) -> bool:
    return index.settings.get(_DEFAULT_PIPELINE) == _MISSING_PIPELINE


def has_same_creation_version(first: IndexBody, second: IndexBody) -> bool:
    return first.settings.get("index.version.created") == second.settings.get("index.version.created")


def has_nested_fields(mapping: Mapping[str, Any]) -> bool:
    return mapping.get("type") == "nested" or any(map(has_nested_fields, mapping.get("properties", {}).values()))
