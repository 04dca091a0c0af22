"""Planning of the index rebuilds that allow a newer version to open old indices.

Everything needed to resume is stored in the cluster: the new index's name is derived from the old one, and its mapping
records which index it replaces (`_meta.shardlift`).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from shardlift.model import (
    WRITE_BLOCK,
    EngineKind,
    Finding,
    Image,
    IndexBody,
    Observation,
    ObservedIndex,
    ObservedNode,
    Rebuild,
    ReindexPlan,
    Version,
)
from shardlift.planning.advice.system_indices import is_disposable_index
from shardlift.planning.estimates.recovery_rate import LoadLevel
from shardlift.planning.paths.versions import find_index_incompatibility, find_index_version_problem
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.date_obstacle import ManualRebuild, find_date_obstacle
from shardlift.planning.reindex.index_conversion import (
    convert_definition,
    convert_version_6_definition,
    is_from_version_6,
)
from shardlift.planning.reindex.marker import RebuildMarker, add_rebuild_marker
from shardlift.planning.reindex.obstacles import RebuildCheck, build_rebuild_finding

# Documents per second. The minimum is fairly high, because clients may be unable to write until the copy finishes.
RATE_INITIAL = 4_000
RATE_MIN = 1_000
RATE_MAX = 1_000_000
_FIRST_WITHOUT_TYPES = Version(7, 0, 0)  # `_reindex` in 6.8 preserves mapping types, which version 7 removed
_LAST_WITH_JODA = 6
_LAST_READING_JODA = {EngineKind.ELASTICSEARCH: 7, EngineKind.OPENSEARCH: 1}
_REBUILT_NAME = re.compile(r"(\.?)rebuilt-\d+-(.+)")
# The engine sets these itself, or rejects them for a new index.
_NOT_COPIED = re.compile(
    r"archived\..*|index\.(uuid|creation_date|provided_name|history\.uuid|version\..*|resize\..*|shrink\..*|blocks\..*"
    r"|verified_before_close|verified_read_only|frozen|search\.throttled|soft_deletes\.enabled|translog\.retention\..*|mapper\.dynamic"
    r"|mapping\.single_type|routing\.allocation\.initial_recovery\..*)"
)
# These would process the documents again during the copy, or let a lifecycle policy act on an incomplete index.
_DEFERRED_SETTINGS = frozenset({"index.default_pipeline", "index.final_pipeline", "index.lifecycle.name"})


def list_incompatible_indices(observation: Observation, image: Image) -> tuple[ObservedIndex, ...]:
    """Return the indices that the image cannot open (rule index_compatible)."""
    return tuple(index for index in observation.indices if find_index_incompatibility(image, index) is not None)


def find_rebuild_problem(observation: Observation, image: Image) -> str | None:
    """Return the reason why rebuilding indices on the current version is impossible or useless, or None."""
    oldest = min(observation.nodes, key=lambda node: node.release)
    if oldest.engine is EngineKind.ELASTICSEARCH and oldest.version < _FIRST_WITHOUT_TYPES:
        return f"Shardlift can only rebuild indices on Elasticsearch 7.0 or later, not on {oldest.version}"
    return find_index_version_problem(image.engine, oldest.engine, oldest.version, image.version)


def plan_rebuilds(
    observation: Observation,
    image: Image,
    bodies: Mapping[str, IndexBody],
    in_place: Collection[str] = (),
    *,
    secured: bool = False,
) -> ReindexPlan:
    """Plan rebuilds of the indices that are too old, smallest first.

    `bodies` maps index names to their definitions, and may omit closed indices. `in_place` lists the system indices to
    rebuild under their own names. They come first, so that Dashboards is stopped only briefly. `secured` is whether
    Elasticsearch's security may be enabled.
    """
    old = list_incompatible_indices(observation, image)
    check = RebuildCheck(observation, image)
    sizes = {index.name: check.get_size_bytes(index.name) for index in old}
    rebuilds = []
    findings = []
    for index in sorted(
        old, key=lambda candidate: (candidate.name not in in_place, sizes[candidate.name] or 0, candidate.name)
    ):
        body = bodies.get(index.name, IndexBody(index.name))
        size_bytes = sizes[index.name]
        if is_disposable_index(index, check.oldest, secured=secured):
            rebuilds.append(Rebuild(index.name, None, size_bytes, blocks_writes=False))
            continue
        new = index.name if index.name in in_place else make_rebuilt_index_name(index.name, check.oldest.version)
        problem = check.find_obstacle(index, body, new) or _check_date_formats(index, body, new, check.oldest)
        if problem is not None:
            findings.append(problem)
        elif index.name in in_place:
            rebuilds.append(Rebuild(index.name, index.name, size_bytes, uuid=body.uuid))
        else:
            rebuilds.append(Rebuild(index.name, new, size_bytes, body.data_stream, _can_receive_writes(body)))
    return ReindexPlan(tuple(rebuilds), tuple(findings))


def _check_date_formats(index: ObservedIndex, body: IndexBody, new: str, oldest: ObservedNode) -> Finding | None:
    """Return a finding if the rebuild could change the meaning of a Joda pattern.

    A forecast may assume a later version, which cannot open the index unless it has been rebuilt before.
    """
    is_joda = index.created_on is not None and index.created_on.major == _LAST_WITH_JODA
    if not is_joda or oldest.version.major != _LAST_READING_JODA[oldest.engine]:
        return None
    manual = None
    if is_from_version_6(body) and new != body.name and body.data_stream is None:  # a forecast has no settings
        definition = convert_definition(_copy_definition(body, new), oldest.engine, oldest.version)
        deferred = {key: value for key, value in body.settings.items() if key in _DEFERRED_SETTINGS}
        manual = ManualRebuild(definition, deferred, build_replacement_aliases(body))
    return find_date_obstacle(body, manual)


def exclude_blocked_rebuilds(plan: ReindexPlan, obstacles: Mapping[str, CopyObstacle]) -> ReindexPlan:
    """Return the plan without the indices in `obstacles`, adding a finding for each of them."""
    findings = (
        build_rebuild_finding(name, obstacle.reason, obstacle.evidence, obstacle.remedy)
        for name, obstacle in obstacles.items()
    )
    rebuilds = tuple(rebuild for rebuild in plan.rebuilds if rebuild.index not in obstacles)
    return replace(plan, rebuilds=rebuilds, findings=(*plan.findings, *findings))


def list_indices_without_snapshot(names: Iterable[str], observation: Observation) -> tuple[str, ...] | None:
    """Return the given indices that have no backup, or None if the snapshots could not be read."""
    return (
        None
        if observation.snapshotted_indices is None
        else tuple(name for name in names if name not in observation.snapshotted_indices)
    )


def make_rebuilt_index_name(index: str, version: Version) -> str:
    """Return the name of the replacement index, which has the prefix `rebuilt-<major version>-`.

    A prefix from an earlier rebuild is replaced. A suffix would still match index templates such as `logs-*`, which
    would add their settings and mappings.
    """
    match = _REBUILT_NAME.fullmatch(index)
    dot, name = (match[1], match[2]) if match else ("." if index.startswith(".") else "", index.removeprefix("."))
    return f"{dot}rebuilt-{version.major}-{name}"


def is_copied_on_rebuild(key: str) -> bool:
    """Return whether a rebuilt index gets this setting from the original."""
    return not _NOT_COPIED.fullmatch(key)


def build_replacement_index(old: IndexBody, new: str) -> IndexBody:
    """Build the definition of the replacement index.

    It omits the aliases and the settings from `build_deferred_settings`, which are added after the documents are
    copied.
    """
    definition = _copy_definition(old, new)
    marker = RebuildMarker(
        old.name, old.settings.get("index.uuid"), blocked=old.is_write_blocked, unfiltered=True, swapping=False
    )
    return replace(definition, mappings=add_rebuild_marker(definition.mappings, marker))


def _copy_definition(old: IndexBody, new: str) -> IndexBody:
    settings = {
        key: value for key, value in old.settings.items() if is_copied_on_rebuild(key) and key not in _DEFERRED_SETTINGS
    }
    definition = IndexBody(new, settings, old.mappings)
    return convert_version_6_definition(definition) if is_from_version_6(old) else definition


def find_template_settings(new: IndexBody) -> dict[str, None]:
    """Return a settings update that removes the pipelines and policy that a template added to the empty new index."""
    return dict.fromkeys(sorted(_DEFERRED_SETTINGS & new.settings.keys()))


def find_rollover_alias(index: IndexBody) -> str | None:
    """Return the rollover alias for which this index is the write index, or None."""
    wanted = {value for key, value in index.settings.items() if key.endswith(".rollover_alias")}
    writes = (alias for alias, fields in index.aliases.items() if fields.get("is_write_index") is True)
    return next((alias for alias in writes if alias in wanted and re.fullmatch(r".*-\d+", index.name)), None)


def build_deferred_settings(old: IndexBody, *, blocked: bool, rolled_over_ms: int | None) -> dict[str, Any]:
    """Return the settings to apply to the new index once all documents are copied.

    `blocked` means that an operator had blocked writes. Lifecycle policies and data stream lifecycles count the age
    from the old index's rollover, or from its creation if it never rolls over. An origination date overrides a later
    rollover, so an index that has yet to roll over gets none.
    """
    deferred = {key: value for key, value in old.settings.items() if key in _DEFERRED_SETTINGS}
    managed = bool(deferred.get("index.lifecycle.name"))
    awaits_rollover = rolled_over_ms is None and "index.lifecycle.rollover_alias" in old.settings
    if (managed or old.data_stream is not None) and "index.creation_date" in old.settings and not awaits_rollover:
        date = "index.lifecycle.origination_date"
        deferred[date] = old.settings.get(date) or rolled_over_ms or old.settings["index.creation_date"]
        # Otherwise the policy would try to roll over an index that no longer receives writes.
        if managed and rolled_over_ms is not None:
            deferred["index.lifecycle.indexing_complete"] = "true"
    return deferred | ({WRITE_BLOCK: "true"} if blocked else {})


def build_replacement_aliases(old: IndexBody) -> dict[str, Mapping[str, Any]]:
    """Return the aliases for the new index: the old index's aliases, plus its name.

    A name that Shardlift generated is omitted, because clients do not use it. The result is never empty, because only
    its aliases make a swap fail if the new index has been deleted.
    """
    if old.aliases and _REBUILT_NAME.fullmatch(old.name):
        return dict(old.aliases)
    hidden = {"is_hidden": True} if str(old.settings.get("index.hidden")).lower() == "true" else {}
    return {**old.aliases, old.name: hidden}


def compute_next_reindex_rate(rate: int, load: LoadLevel) -> int:
    """Return the reindex rate in documents per second, adjusted for the current load."""
    rates = {LoadLevel.CALM: rate * 2, LoadLevel.FAIR: rate, LoadLevel.BUSY: rate // 2, LoadLevel.ALARM: RATE_MIN}
    wanted = rates[load]
    return max(RATE_MIN, min(wanted, RATE_MAX))


def _can_receive_writes(body: IndexBody) -> bool:
    """Return whether clients may write to the index.

    This is false for an index in a data stream or rollover series, where clients write only to the newest index.
    """
    rolled_over = any(alias.get("is_write_index") is False for alias in body.aliases.values())
    return not (body.is_write_blocked or body.data_stream is not None or rolled_over or find_rollover_alias(body))
