"""Snapshot restores into the same cluster or another cluster of the project.

The engine copies the shards and tracks the progress, so a restore continues if Shardlift exits. For
Shardlift's own part, see `recovery.py`.
"""

import asyncio
import uuid
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from functools import partial

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission, require_permission
from shardlift.admission.admission import RequestDeadline
from shardlift.errors import BusyError, EngineError, RefusedError, ShardliftError, make_usage_error
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ObservedSnapshot, SnapshotState
from shardlift.model.abandoned_history import get_repository_location, mark_unsafe_snapshots
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.restore import (
    NO_INDICES,
    IndexRestore,
    RestoreOptions,
    RestoreReport,
)
from shardlift.model.restore_record import RestoreRecord
from shardlift.model.snapshot import VerificationStatus
from shardlift.model.upgrade_periods import mark_required_versions, reconcile_periods
from shardlift.model.values import InvalidValueError, parse_comma_list
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.interruption import add_recovered_results
from shardlift.planning.restore.placement_messages import describe_dropped_filters
from shardlift.planning.restore.plan import (
    RestorePlan,
)
from shardlift.planning.restore.safety_snapshot import warn_about_unsaved_indices
from shardlift.restores.completion import RestoreFinisher, load_saved_objects
from shardlift.restores.failures import explain_failures
from shardlift.restores.global_state import GlobalStateCorrector
from shardlift.restores.index_files import check_index_files
from shardlift.restores.overwrite import OverwriteGuard, list_safety_snapshot_warnings
from shardlift.restores.placement import PlacementCorrector
from shardlift.restores.recorder import RestoreRecorder
from shardlift.restores.recovery import RestoreRecovery
from shardlift.restores.sequence import RestoreSequence
from shardlift.restores.submission import RESTORE_SUBJECT, RestoreSubmitter
from shardlift.restores.target_plan import PlannedRestore, RestoreRequest, plan_on_target
from shardlift.snapshots.listing import locate_snapshot
from shardlift.snapshots.repository import resolve_repository
from shardlift.snapshots.service import SnapshotService, lock_cluster
from shardlift.snapshots.validation import validate_index_patterns
from shardlift.store.database import StoreError
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, LeaseAcquirer
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.store import Store
from shardlift.store.unfinished_restores import UnfinishedRestores
from shardlift.timing.clock import Clock


class RestoreStatus(StrEnum):
    """The status of a restore. It is FAILED once all remaining shards have failed permanently."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"


@dataclass(frozen=True, slots=True)
class StartedRestore:
    """A restore that the engine has accepted. `safety_snapshot` contains the replaced data, except for `unsaved`."""

    snapshot: str
    target: Cluster
    plan: RestorePlan
    report: RestoreReport
    safety_snapshot: str | None
    unsaved: tuple[str, ...] = ()

    @property
    def has_aliases(self) -> bool:
        """Whether the restored indices have the aliases that they had in the snapshot."""
        kinds = {obj.kind for obj in self.report.created} - {obj.kind for obj in self.report.missing}
        return self.plan.aliases or "alias" in kinds


@dataclass(frozen=True, slots=True)
class SnapshotRestoreState:
    """The progress of the indices that a cluster has restored, or is restoring, from one snapshot."""

    snapshot: str
    indices: tuple[IndexRestore, ...]

    @property
    def status(self) -> RestoreStatus:
        if any(index.is_running for index in self.indices):
            return RestoreStatus.RUNNING
        return RestoreStatus.FAILED if any(index.failed for index in self.indices) else RestoreStatus.SUCCESS

    @property
    def started_at(self) -> datetime | None:
        """The start time of the most recently started index restore, or None if none has started."""
        newest = max(index.started_at_ms for index in self.indices)
        return datetime.fromtimestamp(newest / 1000, UTC) if newest else None


@dataclass(frozen=True, slots=True)
class RestoreOverview:
    """All restores into a cluster.

    `restores`: unfinished ones first, then newest first.
    `indices`: all indices of the cluster.
    """

    restores: tuple[SnapshotRestoreState, ...]
    indices: tuple[str, ...]


@deny_by_default
class RestoreService:
    """A service that starts and monitors snapshot restores on any cluster.

    `hold_lease` is the function that acquires a cluster's lease.
    """

    def __init__(
        self,
        store: Store,
        objects: SnapshotObjectStore,
        snapshots: SnapshotService,
        backend: ClusterBackend,
        clock: Clock,
        *,
        hold_lease: LeaseAcquirer,
    ) -> None:
        self._store = store
        self._objects = objects
        self._snapshots = snapshots
        self._clock = clock
        self._backend = backend
        self._hold_lease = hold_lease
        self._recovery = RestoreRecovery(store, objects, backend, clock)

    @needs_permission(Permission.READ)
    async def list_restores(self, cluster: Cluster) -> RestoreOverview:
        """Return the status of all restores into the cluster, whoever started them. Raises EngineError."""
        async with self._backend.open_engine(cluster) as engine:
            progress = await engine.restores.fetch_progress()
            restored = await explain_failures(engine, cluster, progress.restored)
        return RestoreOverview(_group_by_snapshot(restored), progress.indices)

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def start_restore(
        self,
        source: Cluster,
        ref: str,
        *,
        into: str = "",
        indices: str = "",
        renaming: RenamePattern,
        options: RestoreOptions | None = None,
        safety_repository: str = "",
        deadline: RequestDeadline | None = None,
    ) -> StartedRestore:
        """Start restoring a snapshot, given by ID or name, without waiting for its shards to be copied.

        `into`: a different cluster of the project.
        `indices`: comma-separated names and patterns; all by default.
        `safety_repository`: the target's repository for the safety snapshot.
        `deadline`: the deadline for the safety snapshot.

        Raises UsageError, NotFoundError, BusyError while a task runs on the target, NotPermittedError, RefusedError and
        EngineError.
        """
        set_audit_action("snapshot.restore", project_id=source.project_id, cluster_id=source.id)
        began_at = self._clock.now()
        options, indices = options or RestoreOptions(), ",".join(parse_comma_list(indices))
        if options.replace or options.global_state or options.feature_states:
            require_permission(Permission.OVERWRITE)
        validate_index_patterns(indices, limit_names=False)  # the command that undoes a restore names every index
        target = await self._store.load_cluster(into, source.project_id) if into else source
        set_audit_action("snapshot.restore", cluster_id=target.id)
        try:
            snapshot, deletions = await self._fetch_source_snapshot(source, target, ref)
        except ShardliftError as error:
            if indices == NO_INDICES and options == RestoreOptions() and await self._list_records(target, ref):
                return await self._complete_without_snapshot(target, ref, error)
            raise
        set_audit_action(
            "snapshot.restore", subject=snapshot.name if target.id == source.id else f"{source.name}/{snapshot.name}"
        )
        _require_finished_snapshot(snapshot, source)
        saved, warnings = await self._load_saved_objects(source, snapshot)
        request = RestoreRequest(source, target, snapshot, saved, indices, renaming, options, deletions)
        async with lock_cluster(self._store, self._backend, self._hold_lease, target) as (engine, lease):
            changes = ChangeSender.from_journal(Journal(self._store.database, lease), engine)
            recovered = await self._load_recovered(lease, target, snapshot.name, retries=indices == NO_INDICES)
            await changes.settle(RESTORE_SUBJECT)
            if options.global_state:
                _require_no_held_canary(await self._store.load_cluster(target.id))
            if safety_repository:  # an invalid name is an error, even if no safety snapshot is needed
                await resolve_repository(target, engine, safety_repository)
            planned = await plan_on_target(engine, request)
            hosts = self._backend.get_cluster_driver(target)
            warnings += (*planned.warnings, *await check_index_files(engine, hosts, target, planned.plan, saved))
            overwrite = self._build_guard(target, planned, lease, changes)
            confirm = target.name if into and options.confirm == into else options.confirm
            drops = describe_dropped_filters(planned.placement.dropped, is_done=False)
            safety = await overwrite.prepare(confirm, safety_repository, deadline, (*warnings, *drops))
            warnings += (
                *safety.warnings,
                *list_safety_snapshot_warnings(safety.snapshot),
                *warn_about_unsaved_indices(safety.unsaved_indices),
            )
            safety_name = safety.snapshot.observed.name if safety.snapshot else None
            sequence = self._build_sequence(request, planned, overwrite, safety_name)

            async def restore() -> StartedRestore:
                report = await sequence.run(warnings)
                applied = sequence.corrector.submitter.plan
                report = await self._hand_over(recovered, report, applied, began_at)
                return StartedRestore(snapshot.name, target, applied, report, safety_name, safety.unsaved_indices)

            return await _run_shielded(restore())

    def _build_guard(
        self, target: Cluster, planned: PlannedRestore, lease: Lease, changes: ChangeSender
    ) -> OverwriteGuard:
        return OverwriteGuard(
            self._snapshots,
            self._backend.get_clock(target, self._clock),
            changes.engine,
            lease,
            changes,
            target,
            planned.plan,
            planned.existing_names,
            planned.streams,
            planned.is_rebuilt,
        )

    def _build_sequence(
        self, request: RestoreRequest, planned: PlannedRestore, overwrite: OverwriteGuard, safety_snapshot: str | None
    ) -> RestoreSequence:
        target, name, changes, lease = request.target, request.snapshot.name, overwrite.changes, overwrite.lease
        engine, record = changes.engine, _build_record(request, planned, safety_snapshot)
        recorder = RestoreRecorder(self._recovery.records, lease, engine, record)
        unfinished = UnfinishedRestores(self._store.database, target.id, name)
        submitter = RestoreSubmitter(
            changes,
            target,
            planned.repository,
            name,
            request.renaming,
            planned.plan,
            unfinished,
            recorder,
            planned.exempts_from_ism,
        )
        make_finisher = partial(
            RestoreFinisher,
            engine,
            lease,
            unfinished,
            target,
            name,
            request.saved,
            planned.oldest,
            record.may_be_foreign,
            recorder.note_report,
            record.rebuild,
        )
        corrector = PlacementCorrector(changes, submitter, planned.placement, request.saved)
        state_corrector = GlobalStateCorrector(Journal(self._store.database, lease), changes, recorder)
        return RestoreSequence(
            overwrite,
            corrector,
            recorder,
            make_finisher,
            planned.contents,
            self._clock,
            state_corrector,
            planned.correction,
        )

    async def _list_records(self, target: Cluster, snapshot: str) -> list[RestoreRecord]:
        records = await self._recovery.records.list_for_cluster(target.id)
        return [record for record in records if record.snapshot == snapshot]

    async def _load_recovered(
        self, lease: Lease, target: Cluster, snapshot: str, *, retries: bool
    ) -> list[RestoreRecord]:
        """Return the interrupted restores of a snapshot that are complete. With `retries`, all must be."""
        records = await self._list_records(target, snapshot)
        return [await self._recovery.complete(lease, record) for record in records if retries or record.completed_at]

    async def _hand_over(
        self, recovered: Sequence[RestoreRecord], report: RestoreReport, plan: RestorePlan, began_at: datetime
    ) -> RestoreReport:
        """Move the results of interrupted restores from `status` into a report that the operator receives."""
        for record in recovered:
            is_current = (record.completed_at or began_at) >= began_at
            report = add_recovered_results(report, record.report, plan.indices.values(), is_current=is_current)
            if not (plan.indices and record.report.missing):  # only a restore without indices checks those again
                with suppress(StoreError):
                    await self._recovery.records.remove(record)
        return report

    async def _complete_without_snapshot(self, target: Cluster, snapshot: str, cause: ShardliftError) -> StartedRestore:
        """Complete the interrupted restores of a snapshot that is gone or unreadable. Their records are enough."""
        set_audit_action("snapshot.restore", subject=snapshot)
        plan, began_at = RestorePlan((), {}, aliases=False, bytes=None, left_out=()), self._clock.now()
        report = RestoreReport(warnings=(f"only the interrupted restore was completed: {cause.message}",))
        async with lock_cluster(self._store, self._backend, self._hold_lease, target) as (_, lease):
            recovered = await self._load_recovered(lease, target, snapshot, retries=True)
            report = await self._hand_over(recovered, report, plan, began_at)
        return StartedRestore(snapshot, target, plan, report, None)

    async def _fetch_source_snapshot(
        self, source: Cluster, target: Cluster, ref: str
    ) -> tuple[ObservedSnapshot, Mapping[str, float]]:
        try:
            async with self._backend.open_engine(source) as engine:
                snapshot = await locate_snapshot(source, engine, ref, prefers_writable=False)
                repository = snapshot.repository
                current = await self._store.load_cluster(source.id)
                if current.abandoned or current.verifications.results:
                    location = get_repository_location(
                        (await engine.fetch_repository_definitions()).get(repository, {})
                    )
                    if current.abandoned:
                        marked = mark_unsafe_snapshots(
                            current.abandoned, location, await engine.list_snapshots(repository)
                        )
                        snapshot = next((entry for entry in marked if entry.name == snapshot.name), snapshot)
                    (snapshot,) = current.verifications.mark_snapshots(repository, location, [snapshot])
                nodes = await engine.fetch_nodes()
                periods = reconcile_periods(current.upgrade_periods, nodes)
                (snapshot,) = mark_required_versions([snapshot], periods, nodes)
                deletions = await engine.restores.fetch_deletion_times()
        except EngineError as error:
            if error.is_retryable and target.id != source.id:
                error.remedy = advise(
                    "if {} is lost, `shardlift snapshot restore {} {}` searches the repositories of {}",
                    source.name,
                    target.name,
                    ref,
                    target.name,
                )
            raise
        return snapshot, deletions

    async def _load_saved_objects(
        self, source: Cluster, snapshot: ObservedSnapshot
    ) -> tuple[ClusterObjects | None, list[str]]:
        """Return the cluster objects that were saved with the snapshot, and any warnings about it."""
        unsafe = "this snapshot is unsafe after a rollback: it may fail to restore, or contain discarded documents"
        warnings = [unsafe] if snapshot.unsafe else []
        if snapshot.verification is VerificationStatus.FAILED:
            warnings.append("this snapshot may fail to restore, because its repository failed verification")
        saved, unreadable = await load_saved_objects(self._objects, source.project_id, snapshot.uuid)
        return saved, [*warnings, *unreadable]


def _build_record(request: RestoreRequest, planned: PlannedRestore, safety_snapshot: str | None) -> RestoreRecord:
    snapshot, plan = request.snapshot, planned.plan
    return RestoreRecord(
        id=uuid.uuid7().hex,
        snapshot=snapshot.name,
        indices={old: plan.indices[old] for old in plan.names if old in plan.indices},
        streams=plan.streams,
        detached=plan.detached,
        global_state=plan.global_state,
        snapshot_uuid=snapshot.uuid,
        snapshot_ended_at=snapshot.ended_at,
        may_be_foreign=request.is_foreign or request.saved is None or planned.rebuild is not None,
        everything=request.indices in {"", "*", NO_INDICES} and not request.renaming.pattern,
        safety_snapshot=safety_snapshot,
        rebuild=planned.rebuild,
    )


async def _run_shielded(work: Coroutine[object, object, StartedRestore]) -> StartedRestore:
    """Run a coroutine to completion even if the caller is canceled. A second cancellation interrupts it."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        with suppress(ShardliftError):
            await task
        raise


def parse_rename_template(template: str) -> RenamePattern:
    """Parse an index rename template such as `restored-*`. Raises UsageError if it is invalid."""
    try:
        return RenamePattern.from_template(template)
    except InvalidValueError as error:
        raise make_usage_error(error, "rename", template) from None


def _require_no_held_canary(target: Cluster) -> None:
    if target.held_canary is not None:
        raise RefusedError(
            f"the global state would remove the exclusion that keeps shards off the canary {target.held_canary.node}",
            remedy=advise("first approve or reject it, as `shardlift status {}` shows", target.name),
        )


def _require_finished_snapshot(snapshot: ObservedSnapshot, source: Cluster) -> None:
    list_command = command("shardlift snapshot list {}", source.name)
    if snapshot.state is SnapshotState.RUNNING:
        raise BusyError(
            f"the snapshot {quote_name(snapshot.name)} is still running",
            remedy=advise("wait until `{}` shows that it has finished", list_command),
        )
    if snapshot.state is SnapshotState.FAILED:
        raise RefusedError(
            f"the snapshot {quote_name(snapshot.name)} failed, or this cluster cannot read it",
            remedy=advise("`{}` lists the other snapshots", list_command),
        )


def _group_by_snapshot(restored: Iterable[IndexRestore]) -> tuple[SnapshotRestoreState, ...]:
    groups: dict[str, list[IndexRestore]] = {}
    for index in restored:
        groups.setdefault(index.snapshot, []).append(index)
    return tuple(
        sorted((SnapshotRestoreState(name, tuple(indices)) for name, indices in groups.items()), key=_get_sort_key)
    )


def _get_sort_key(restore: SnapshotRestoreState) -> tuple[bool, int]:
    return restore.status is RestoreStatus.SUCCESS, -max(index.started_at_ms for index in restore.indices)
