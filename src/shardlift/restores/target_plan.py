"""Reads a restore's target cluster and snapshot, and decides what to restore. It changes nothing."""

import asyncio
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile

from shardlift.engine.protocol import Engine
from shardlift.engine.snapshot_search import SnapshotSearch
from shardlift.errors import EngineError, RefusedError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind, ObservedNode, ObservedSnapshot, SnapshotState, Version
from shardlift.model.backups import SnapshotNeeds
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.model.observation import find_oldest_node
from shardlift.model.rebuilt_names import find_unfinished_copies
from shardlift.model.restore import (
    NameKind,
    RestoreOptions,
    SnapshotContents,
)
from shardlift.model.restore_record import ClusterRebuild, GlobalStateCorrection
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.upgrade_periods import UpgradePeriods, can_restore, reconcile_periods
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.cluster_rebuild import (
    has_user_data,
    is_restored_from,
    is_user_data,
    list_skipped_features,
)
from shardlift.planning.restore.comparison import digest_edited_built_ins
from shardlift.planning.restore.global_state import plan_correction
from shardlift.planning.restore.ism import get_saved_ism_state
from shardlift.planning.restore.plan import (
    IncompleteSnapshotError,
    RestoreContext,
    RestorePlan,
    check_snapshot_version,
    plan_restore,
    require_restore_space,
)
from shardlift.planning.restore.remedies import warn_about_unfinished_copies
from shardlift.planning.restore.writing_policies import TargetRepositories, describe_endangered, list_used_repositories
from shardlift.restores.placement import PlacementPlan, plan_placement
from shardlift.restores.repositories import fetch_target_repositories

_FIRST_FEATURES_ONLY = Version(8, 0, 0)


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """What to restore. `saved` has the snapshot's objects.

    `deletions`: when the source cluster has last deleted an index of each name.
    """

    source: Cluster
    target: Cluster
    snapshot: ObservedSnapshot
    saved: ClusterObjects | None
    indices: str
    renaming: RenamePattern
    options: RestoreOptions
    deletions: Mapping[str, float]

    @property
    def is_foreign(self) -> bool:
        """Whether the snapshot is known to be another cluster's."""
        return self.snapshot.foreign or self.target.id != self.source.id


@dataclass(frozen=True, slots=True)
class PlannedRestore:
    """A plan, and the state of the target cluster that it is based on. `repository` is that cluster's name for it.

    `is_rebuilt`: see `OverwriteGuard`.
    """

    plan: RestorePlan
    repository: str
    contents: SnapshotContents
    existing_names: Mapping[str, NameKind]
    streams: Mapping[str, Sequence[str]]
    oldest: ObservedNode
    warnings: list[str]
    placement: PlacementPlan
    exempts_from_ism: bool
    is_rebuilt: bool
    rebuild: ClusterRebuild | None
    correction: GlobalStateCorrection | None


async def plan_on_target(engine: Engine, request: RestoreRequest) -> PlannedRestore:
    source, target, snapshot = request.source, request.target, request.snapshot
    repository = snapshot.repository
    nodes, settings = await asyncio.gather(engine.fetch_nodes_with_load(), engine.fetch_settings(defaults=True))
    nodes = nodes or await engine.fetch_all_nodes()  # raises if still no member responds
    warnings = check_snapshot_version(snapshot, target.name, nodes)
    if target.id != source.id:
        repository = await _get_shared_repository(engine, snapshot, source, target)
    contents = await engine.restores.fetch_contents(repository, snapshot.name)
    existing_names = await engine.restores.list_names()
    oldest = find_oldest_node(nodes)
    has_streams = NameKind.DATA_STREAM in existing_names.values()
    streams = (await engine.objects.read_metadata()).data_streams if has_streams else {}
    features_only = oldest.engine is EngineKind.ELASTICSEARCH and oldest.version >= _FIRST_FEATURES_ONLY
    started_at_s = snapshot.started_at.timestamp() if snapshot.started_at else math.inf
    unfinished = find_unfinished_copies(contents.indices, started_at_s, request.deletions)
    context = RestoreContext(request.options, request.saved, streams, features_only, unfinished)
    try:
        plan = plan_restore(contents, request.indices, request.renaming, existing_names, context)
    except IncompleteSnapshotError as error:
        error.remedy = (error.remedy or "") + await _suggest_complete_snapshot(
            engine, repository, error.indices, target.upgrade_periods, nodes
        )
        raise
    warnings += warn_about_unfinished_copies(unfinished - plan.indices.keys(), contents)
    require_restore_space(plan, target.name, nodes, settings)
    placement = await plan_placement(engine, target, plan, request.saved)
    exempts_from_ism = oldest.engine is EngineKind.OPENSEARCH and await _needs_ism_exemption(engine, request.saved)
    is_rebuilt, rebuild = await _find_rebuild(engine, request, contents, plan, has_data=has_user_data(existing_names))
    correction = None
    if plan.global_state:
        used = list_used_repositories(await engine.objects.read_metadata())
        repositories = await fetch_target_repositories(engine, used)
        if oldest.engine is EngineKind.ELASTICSEARCH and (rebuild or request.is_foreign):
            saved = request.saved
            _require_protected(repositories, list_used_repositories(saved) if saved else repositories.definitions)
        elif oldest.engine is EngineKind.ELASTICSEARCH and is_rebuilt and request.saved is None:
            present = {name for name in contents.indices if name in existing_names and is_user_data(name)}
            if present <= await _fetch_restored_indices(engine, snapshot):  # so it is hardly the original
                _require_protected(repositories, [repository])
        correction = plan_correction(contents, request.saved, settings, repositories.own, repository)
    return PlannedRestore(
        plan,
        repository,
        contents,
        existing_names,
        streams,
        oldest,
        warnings,
        placement,
        exempts_from_ism,
        is_rebuilt,
        rebuild,
        correction,
    )


def _require_protected(repositories: TargetRepositories, names: Iterable[str]) -> None:
    """Raise RefusedError if another cluster's policies could write to its repository as soon as they are restored.

    Shardlift pauses the schedules right afterward, but could be killed before. OpenSearch's global state has none.
    """
    if endangered := repositories.list_endangered(names):
        raise RefusedError(
            f"the policies in the global state could write to {describe_endangered(endangered)}",
            remedy=advise("{}, then repeat the restore", repositories.advise_protection(endangered)),
        )


async def _find_rebuild(
    engine: Engine, request: RestoreRequest, contents: SnapshotContents, plan: RestorePlan, *, has_data: bool
) -> tuple[bool, ClusterRebuild | None]:
    """Return whether the target has no data of its own, and the comparison if it cannot be the original cluster."""
    if request.snapshot.is_own and not request.is_foreign:
        return False, None
    if has_data and (
        any(map(is_user_data, plan.names))
        or not is_restored_from(request.snapshot, contents, await engine.restores.fetch_indices(), engine.clock.now())
    ):
        return False, None
    is_new = not (has_data or any(map(is_user_data, await engine.restores.fetch_deletion_times())))
    if not (is_new or request.is_foreign):
        return True, None
    restored = {*plan.indices, *await _fetch_restored_indices(engine, request.snapshot)}
    outdated = frozenset[str]()
    if is_new and request.saved is not None:
        outdated = digest_edited_built_ins(request.saved, await engine.objects.read_metadata())
    return True, ClusterRebuild(
        is_new, list_skipped_features(contents, restored), ISM_CONFIG_INDEX in contents.indices, outdated
    )


async def _fetch_restored_indices(engine: Engine, snapshot: ObservedSnapshot) -> set[str]:
    """The engine forgets an index's snapshot once its primaries have relocated or restarted."""
    return {
        index.index for index in (await engine.restores.fetch_progress()).restored if index.snapshot == snapshot.name
    }


async def _needs_ism_exemption(engine: Engine, saved: ClusterObjects | None) -> bool:
    """Without saved positions, the templates choose the policies, unless ISM may hide what they would attach."""
    has_positions = get_saved_ism_state(saved) is not None
    try:
        ism = await engine.ism.read_policies()
    except EngineError as error:
        if error.status is None:
            raise
        return has_positions  # only the plugin can deny the request, or fail to search its index
    return ism.may_have_policies if has_positions else ism.may_lack_policies


async def _get_shared_repository(engine: Engine, snapshot: ObservedSnapshot, source: Cluster, target: Cluster) -> str:
    """Return the name under which the target cluster has registered the snapshot's repository.

    The snapshot is matched by UUID, because both clusters may have one with the same name.
    """
    holders = await engine.restores.locate_snapshot(snapshot.name, snapshot.uuid) if snapshot.uuid else {}
    if not holders:
        raise RefusedError(
            f"no repository of {target.name} has the snapshot {quote_name(snapshot.name)} of {source.name}",
            remedy=f"register the repository of {source.name} on that cluster as read-only "
            "(`shardlift docs snapshots`)",
        )
    return min(holders)


async def _suggest_complete_snapshot(
    engine: Engine, repository: str, indices: Collection[str], periods: UpgradePeriods, nodes: Sequence[ObservedNode]
) -> str:
    """Return a message suffix that names the latest snapshot from which all nodes can restore the given indices."""
    marks = SnapshotMarks(periods=reconcile_periods(periods, nodes), nodes=nodes)

    def list_candidates(snapshots: list[ObservedSnapshot]) -> list[ObservedSnapshot]:
        """Return the snapshots that have the indices or are unread, newest first."""
        return [
            snapshot
            for snapshot in marks.mark_snapshots(snapshots)
            if snapshot.state is SnapshotState.SUCCESS and all(can_restore(node.version, snapshot) for node in nodes)
            if snapshot.indices is None or {*indices} <= {*snapshot.indices}
        ]

    async def list_unread(snapshots: list[ObservedSnapshot]) -> SnapshotNeeds:
        return SnapshotNeeds(list(takewhile(lambda snapshot: snapshot.indices is None, list_candidates(snapshots))))

    search = SnapshotSearch(engine)
    await search.list_snapshots([repository])
    await search.read_until_decided(list_unread)
    complete = [snapshot for snapshot in list_candidates(search.snapshots) if snapshot.indices is not None]
    if not complete and search.problems:
        return ""
    if not complete:
        return ", but no successful snapshot in this repository contains them"
    at, name = complete[0].started_at, complete[0].name
    return f": the latest successful snapshot that contains them is {quote_name(name)}, from {at:%Y-%m-%d %H:%M} UTC"
