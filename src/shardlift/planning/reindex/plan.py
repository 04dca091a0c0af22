"""Planning of the index rebuilds that allow a newer version to open old indices.

Everything needed to resume is stored in the cluster: the new index's name is derived from the old one, and its mapping
records which index it replaces (`_meta.shardlift`).
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from shardlift.model import (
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
from shardlift.model.cluster_objects import ILM_POLICY, ClusterObjects
from shardlift.model.rebuilt_names import make_rebuilt_index_name
from shardlift.planning.advice.system_indices import is_disposable_index
from shardlift.planning.estimates.recovery_rate import LoadLevel
from shardlift.planning.paths.versions import find_index_incompatibility, find_index_version_problem
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.date_obstacle import ManualRebuild, find_date_obstacle
from shardlift.planning.reindex.definitions import PIPELINE_SETTINGS, build_replacement_aliases, copy_definition
from shardlift.planning.reindex.index_conversion import convert_definition, is_from_version_6
from shardlift.planning.reindex.obstacles import RebuildCheck, build_rebuild_finding
from shardlift.planning.reindex.policies import (
    find_policy_obstacle,
    find_unfinished_replacements,
    warn_about_repeated_phases,
)
from shardlift.planning.reindex.series import SeriesCheck, SeriesDecision, warn_about_unclear_series
from shardlift.planning.reindex.series_advice import build_series_obstacle

# Documents per second. The minimum is fairly high, because clients may be unable to write until the copy finishes.
RATE_INITIAL = 4_000
RATE_MIN = 1_000
RATE_MAX = 1_000_000
_FIRST_WITHOUT_TYPES = Version(7, 0, 0)  # `_reindex` in 6.8 preserves mapping types, which version 7 removed
_LAST_WITH_JODA = 6
_LAST_READING_JODA = {EngineKind.ELASTICSEARCH: 7, EngineKind.OPENSEARCH: 1}


def list_incompatible_indices(observation: Observation, image: Image) -> tuple[ObservedIndex, ...]:
    """Return the indices that the image cannot open (rule index_compatible)."""
    return tuple(index for index in observation.indices if find_index_incompatibility(image, index) is not None)


def find_rebuild_problem(observation: Observation, image: Image) -> str | None:
    """Return the reason why rebuilding indices on the current version is impossible or useless, or None."""
    oldest = observation.oldest_node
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
    objects: ClusterObjects | None = None,
) -> ReindexPlan:
    """Plan rebuilds of the indices that are too old, smallest first.

    `bodies` maps index names to their definitions, and may omit closed indices. `in_place` lists the system indices to
    rebuild under their own names. They come first, so that Dashboards is stopped only briefly. `secured` is whether
    Elasticsearch's security may be enabled. `objects` has the templates, policies and aliases around the indices.
    """
    objects = objects or ClusterObjects()
    series = SeriesCheck(objects)
    unclear_aliases = {}
    old = list_incompatible_indices(observation, image)
    check = RebuildCheck(observation, image)
    sizes = {index.name: check.get_size_bytes(index.name) for index in old}
    unfinished = find_unfinished_replacements(sizes, objects)
    rebuilds = []
    findings = []
    for index in sorted(
        old, key=lambda candidate: (candidate.name not in in_place, sizes[candidate.name] or 0, candidate.name)
    ):
        body = bodies.get(index.name, IndexBody(index.name))
        size_bytes = sizes[index.name]
        if is_disposable_index(index, check.oldest, secured=secured):
            rebuilds.append(
                Rebuild(index.name, None, size_bytes, blocks_writes=False, uuid=index.settings.get("index.uuid"))
            )
            continue
        new = index.name if index.name in in_place else make_rebuilt_index_name(index.name, check.oldest.version)
        problem = (
            _report_obstacle(index.name, unfinished[index.name])
            if index.name in unfinished
            else check.find_obstacle(index, body, new) or _check_date_formats(index, body, new, check.oldest)
        )
        if problem is not None:
            findings.append(problem)
            continue
        if index.name in in_place:
            rebuilds.append(
                Rebuild(index.name, index.name, size_bytes, uuid=body.uuid, created_at_s=index.created_at_s)
            )
            continue
        decision = series.decide(body)
        if obstacle := find_lifecycle_obstacle(body, decision, objects, observation):
            findings.append(_report_obstacle(index.name, obstacle))
            continue
        blocks_writes = _can_receive_writes(body, decision.rollover)
        rebuilds.append(
            Rebuild(
                index.name,
                new,
                size_bytes,
                body.data_stream,
                blocks_writes,
                rollover=decision.rollover,
                created_at_s=index.created_at_s,
            )
        )
        if decision.unclear_alias is not None:
            unclear_aliases[index.name] = decision.unclear_alias
    renamed = (rebuild.index for rebuild in rebuilds if rebuild.is_renaming)
    warnings = (*warn_about_unclear_series(unclear_aliases), *warn_about_repeated_phases(renamed, objects))
    return ReindexPlan(tuple(rebuilds), tuple(findings), warnings=warnings)


def _report_obstacle(index: str, obstacle: CopyObstacle) -> Finding:
    return replace(build_rebuild_finding(index, obstacle.reason, obstacle.evidence, obstacle.remedy), tag=obstacle.tag)


def find_lifecycle_obstacle(
    old: IndexBody, decision: SeriesDecision, objects: ClusterObjects, observation: Observation
) -> CopyObstacle | None:
    """Return why the index's series or policy would not continue as before if it were rebuilt now."""
    now_ms = int(observation.at.timestamp() * 1000)
    needs_rollover = decision.rollover is not None or decision.refusal is not None
    obstacle = find_policy_obstacle(old.name, objects, now_ms, rolls_over=needs_rollover)
    if obstacle is not None or decision.refusal is None:  # the advice to roll over must not lead to a deletion
        return obstacle
    oldest = observation.oldest_node
    is_known = "index.number_of_shards" in old.settings  # a forecast has only a part of the definition
    definition = convert_definition(copy_definition(old, old.name), oldest.engine, oldest.version)
    return build_series_obstacle(old, decision.refusal, definition if is_known else None)


def _check_date_formats(index: ObservedIndex, body: IndexBody, new: str, oldest: ObservedNode) -> Finding | None:
    """Return a finding if the rebuild could change the meaning of a Joda pattern.

    A forecast may assume a later version, which cannot open the index unless it has been rebuilt before.
    """
    is_joda = index.created_on is not None and index.created_on.major == _LAST_WITH_JODA
    if not is_joda or oldest.version.major != _LAST_READING_JODA[oldest.engine]:
        return None
    manual = None
    if is_from_version_6(body) and new != body.name and body.data_stream is None:  # a forecast has no settings
        definition = convert_definition(copy_definition(body, new), oldest.engine, oldest.version)
        deferred = {key: value for key, value in body.settings.items() if key in (*PIPELINE_SETTINGS, ILM_POLICY)}
        manual = ManualRebuild(definition, deferred, build_replacement_aliases(body))
    return find_date_obstacle(body, manual)


def exclude_blocked_rebuilds(plan: ReindexPlan, obstacles: Mapping[str, CopyObstacle]) -> ReindexPlan:
    """Return the plan without the indices in `obstacles`, adding a finding for each of them."""
    findings = (_report_obstacle(name, obstacle) for name, obstacle in obstacles.items())
    rebuilds = tuple(rebuild for rebuild in plan.rebuilds if rebuild.index not in obstacles)
    return replace(plan, rebuilds=rebuilds, findings=(*plan.findings, *findings))


def list_indices_without_snapshot(names: Iterable[str], observation: Observation) -> tuple[str, ...] | None:
    """Return the given indices that have no backup, or None if the snapshots could not be read."""
    return (
        None
        if observation.snapshotted_indices is None
        else tuple(name for name in names if name not in observation.snapshotted_indices)
    )


def compute_next_reindex_rate(rate: int, load: LoadLevel) -> int:
    """Return the reindex rate in documents per second, adjusted for the current load."""
    rates = {LoadLevel.CALM: rate * 2, LoadLevel.FAIR: rate, LoadLevel.BUSY: rate // 2, LoadLevel.ALARM: RATE_MIN}
    wanted = rates[load]
    return max(RATE_MIN, min(wanted, RATE_MAX))


def _can_receive_writes(body: IndexBody, rollover: str | None) -> bool:
    """Return whether clients may write to the index.

    This is false for an index in a data stream or rollover series, where clients write only to the newest index.
    """
    roles = {fields.get("is_write_index") for alias, fields in body.aliases.items() if alias != rollover}
    is_rolled_over = (rollover is not None or False in roles) and True not in roles
    return not (body.is_blocked_by_operator or body.data_stream is not None or is_rolled_over)
