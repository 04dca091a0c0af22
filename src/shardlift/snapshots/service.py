"""Snapshot management: manual and scheduled creation, listing and deletion.

The engine is the source of truth for which snapshots exist. Shardlift stores only what engines do not report:
descriptions, which snapshots were automatic, and the cluster's objects at that time. New snapshots go to the repository
that `planning.repositories` chooses.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import structlog

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.engine.protocol import Engine
from shardlift.errors import (
    EngineError,
    NotFoundError,
    RefusedError,
    ShardliftError,
    report_completed,
)
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.execution.downtime.repositories import verify_repositories
from shardlift.execution.downtime.rotation import RepositoryRotator, Rotation
from shardlift.execution.freshness import FreshnessCheck
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import (
    Cluster,
    ObservedSnapshot,
    Snapshot,
    SnapshotSettings,
    SnapshotState,
    Task,
)
from shardlift.model.backups import REPOSITORY, Mount
from shardlift.model.changes import ClusterChange, SnapshotResult, format_snapshot_subject
from shardlift.model.cluster_origin import ClusterOrigin
from shardlift.model.snapshot import VerificationStatus
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.model.upgrade_periods import list_current_versions
from shardlift.model.values import parse_comma_list
from shardlift.planning.advice.rotation import advise_unrotated, describe_unrotated
from shardlift.planning.repositories import advise_repository_repair, advise_repository_rotation
from shardlift.planning.snapshot_space import MORE_SPACE
from shardlift.snapshots.approval_check import ApprovalCheck, check_approval
from shardlift.snapshots.background_watch import BackgroundWatches
from shardlift.snapshots.canary_request import CanarySnapshotRequester
from shardlift.snapshots.disk_watch import SnapshotDiskWatch
from shardlift.snapshots.leftovers import explain_vanished_snapshot
from shardlift.snapshots.listing import SnapshotLister, SnapshotListing, find_snapshots_by_name, locate_snapshot
from shardlift.snapshots.repository import (
    NoRepositoryError,
    add_repository,
    fetch_repository_choice,
    fetch_repository_location,
    require_deletable,
    require_safe_repository,
    require_snapshot_privilege,
    require_working_repository,
    resolve_repository,
)
from shardlift.snapshots.repository_verification import RepositoryVerifier
from shardlift.snapshots.retention import list_expired_snapshots
from shardlift.snapshots.starter import SnapshotOrder, SnapshotStarter
from shardlift.snapshots.taker import SnapshotChecker, SnapshotTaker
from shardlift.snapshots.validation import (
    validate_index_patterns,
    validate_name_and_description,
    validate_settings,
)
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.leases import Lease, LeaseAcquirer, Leases
from shardlift.store.rollback_journal import RollbackJournal
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import AutomaticSnapshots, SnapshotNote, SnapshotStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_POLL_INTERVAL_S = 30.0

_log = structlog.get_logger(__name__)


@deny_by_default
class SnapshotService:
    """A service that manages the snapshots of all clusters."""

    def __init__(
        self,
        snapshot_store: SnapshotStore,
        objects: SnapshotObjectStore,
        store: Store,
        backend: ClusterBackend,
        clock: Clock,
        *,
        leases: Leases,
    ) -> None:
        self._snapshot_store = snapshot_store
        self._objects = objects
        self._store = store
        self._backend = backend
        self._clock = clock
        self._leases = leases
        self._starter = SnapshotStarter(snapshot_store, objects, store, backend, clock)
        self._lister = SnapshotLister(store, snapshot_store)
        self._watches = BackgroundWatches(backend)
        self._logged_errors: dict[str, str] = {}
        self._last_scheduled: dict[str, str] = {}

    @needs_permission(Permission.INTERNAL)
    async def close(self) -> None:
        """Cancel the snapshots that this process can no longer keep from filling a data disk."""
        await self._watches.close()

    @needs_permission(Permission.READ)
    async def list(self, cluster: Cluster) -> tuple[Snapshot, ...]:
        """Return the cluster's snapshots, newest first. Raises EngineError if the cluster is unreachable."""
        return (await self.read_listing(cluster)).snapshots

    @needs_permission(Permission.READ)
    async def read_listing(self, cluster: Cluster) -> SnapshotListing:
        """Like `list`, but also report the repositories that could not be read."""
        async with self._backend.open_engine(cluster) as engine:
            listing = await self._lister.list_snapshots(cluster, engine)
            return replace(listing, snapshots=await self._mark_snapshots(cluster, engine, listing.snapshots))

    @needs_permission(Permission.READ)
    async def load(self, cluster: Cluster, ref: str) -> Snapshot:
        """Return the snapshot with this name or ID. Raises NotFoundError and EngineError.

        Clients poll a running snapshot, so that has neither its indices nor its `required_version`.
        """
        async with self._backend.open_engine(cluster) as engine:
            found = await self.locate_own_snapshot(cluster, engine, ref)
            if found.state is SnapshotState.RUNNING:
                described = await self._lister.describe_snapshot(cluster, engine, found)
                return replace(described, needs_watch=self._watches.is_data_disk_at_risk(cluster.id, found.name))
            return await self._describe_with_indices(cluster, engine, found)

    @needs_permission(Permission.SEE)
    async def load_origin(self, cluster: Cluster, snapshot_uuid: str) -> ClusterOrigin | None:
        """Return what was saved with a snapshot about its cluster, or None. Raises EncryptionError."""
        saved = await self._objects.load(cluster.project_id, snapshot_uuid)
        return saved.origin if saved else None

    @needs_permission(Permission.READ)
    async def locate_own_snapshot(self, cluster: Cluster, engine: Engine, ref: str) -> ObservedSnapshot:
        """Like `locate_snapshot`, but the NotFoundError says what became of a snapshot that Shardlift has started."""
        try:
            found = await locate_snapshot(cluster, engine, ref)
        except NotFoundError:
            await self._raise_if_canceled(cluster, ref)
            if not self._watches.has_started(cluster.id, ref):
                raise
            cause = await explain_vanished_snapshot(engine, ref)
            raise NotFoundError(f"the snapshot {ref} has started, but {cause}", remedy="fix the cause") from None
        if found.state is not SnapshotState.SUCCESS:  # a canceled snapshot is briefly listed as failed
            await self._raise_if_canceled(cluster, ref)
        return found

    async def _raise_if_canceled(self, cluster: Cluster, name: str) -> None:
        if reason := await self._watches.find_cancellation(cluster.id, name):
            raise NotFoundError(f"the snapshot {name} does not fit: {reason}", remedy=MORE_SPACE)

    @needs_permission(Permission.RUN_TASKS)
    async def check_approval(self, cluster: Cluster, task: Task) -> ApprovalCheck:
        """Check the snapshots for a waiting or held canary. If the cluster does not respond, its task checks later."""
        is_held = task.canary_wait is None
        try:
            async with self._backend.open_engine(cluster) as engine:
                verifier = RepositoryVerifier(self._snapshot_store, self._clock, cluster, engine)
                has_other = is_held and await self._has_fresh_snapshot(cluster, engine)
                checker = SnapshotChecker(self._store, cluster, engine)
                return await check_approval(checker, verifier, task, has_other_snapshot=has_other)
        except EngineError as error:
            if not is_held:
                return ApprovalCheck(takes_snapshot=True)
            risk = f"Shardlift cannot tell whether it has a fresh snapshot: {error.message}"
            return ApprovalCheck(risk=risk, remedy="approve again when the cluster responds")

    async def _has_fresh_snapshot(self, cluster: Cluster, engine: Engine) -> bool:
        """Return whether Shardlift has a fresh snapshot for the cluster's oldest version."""
        history = await self._lister.fetch_version_history(cluster, engine)
        oldest = list_current_versions(history.periods, history.nodes)[0]
        notes = await self._snapshot_store.load_snapshot_metadata(cluster.id)
        listed = history.mark_snapshots((await self._lister.list_snapshots(cluster, engine)).snapshots)
        check = FreshnessCheck(engine, self._clock)
        for found in (entry.observed for entry in listed):
            if found.name in notes and found.started_at and found.can_restore_into(oldest):
                skipped = await self._starter.list_skipped_objects(cluster, found.uuid)
                request = SnapshotRequest(None, "", found.started_at, found.name, "", skipped=skipped)
                if await check.find_fresh([replace(request, repository=found.repository, uuid=found.uuid)]):
                    return True
        return False

    @needs_permission(Permission.SEE)  # like the plan of a rebuild
    async def choose_repository(self, cluster: Cluster, requested: str = "") -> str:
        """Return the repository for a new snapshot. Raises RefusedError if none is possible. Changes nothing."""
        async with self._backend.open_engine(cluster) as engine:
            repository = await resolve_repository(cluster, engine, requested)
            await require_safe_repository(self._store, cluster, engine, repository)
            if (recorded := await self._snapshot_store.load_verifications(cluster.id)).results:
                location = await fetch_repository_location(engine, repository)
                require_working_repository(cluster, repository, recorded.find_result(repository, location))
            await require_snapshot_privilege(cluster, engine)
            hosts = self._backend.get_cluster_driver(cluster)
            if hosts.has_disks:
                (await SnapshotDiskWatch.open(engine, hosts, cluster, repository)).require_room("")
        return repository

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def store_repository_choice(self, cluster: Cluster, requested: str) -> Cluster:
        """Store the repository that a request has named, and return the cluster. Raises NoRepositoryError."""
        if not requested:
            return cluster
        async with self._backend.open_engine(cluster) as engine:
            await resolve_repository(cluster, engine, requested)
        await self._snapshot_store.store_repository_choice(cluster.id, requested)
        return await self._store.load_cluster(cluster.id)

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def create(
        self, cluster: Cluster, name: str, *, description: str = "", indices: str = "", repository: str = ""
    ) -> Snapshot:
        """Start a snapshot without waiting for it to finish.

        `indices`: comma-separated names and patterns; all by default.
        `repository`: where it goes, and all later ones.

        During a task, it works only while the canary waits, and only if the old version can restore the snapshot.

        Raises UsageError for a duplicate or malformed name, BusyError while a task or another snapshot runs,
        NoRepositoryError if there is no repository for it, RefusedError if the repository fails verification,
        and EngineError.
        """
        set_audit_action("snapshot.create", project_id=cluster.project_id, cluster_id=cluster.id)
        validate_name_and_description(name, description)
        indices = ",".join(parse_comma_list(indices))
        validate_index_patterns(indices)
        set_audit_action("snapshot.create", subject=name)
        cluster = await self.store_repository_choice(await self._store.load_cluster(cluster.id), repository)
        if (task := cluster.running_task) is not None and task.has_waiting_canary:
            return await self._create_during_approval_wait(cluster, task.id, name, description, indices)
        async with self._lock_cluster(cluster) as (engine, lease):
            history = await self._lister.fetch_version_history(cluster, engine)
            order = SnapshotOrder(await resolve_repository(cluster, engine), name, SnapshotNote(description), indices)
            return history.mark_snapshots([await self._start(lease, cluster, engine, order)])[0]

    @needs_permission(Permission.INTERNAL)
    def create_taker(self, lease: Lease, cluster: Cluster, engine: Engine) -> SnapshotTaker:
        """Return what takes the requested snapshots of a job that holds the lease."""
        return SnapshotTaker(self._starter, lease, cluster, engine)

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def create_partial_snapshot(
        self, lease: Lease, cluster: Cluster, name: str, note: SnapshotNote, indices: Sequence[str], *, requested: str
    ) -> Snapshot:
        """Start a partial snapshot of the global state and the readable shards of the given indices.

        `requested` is its repository, and is not stored. Raises the same errors as `create`, except that a failed
        verification only marks the snapshot.
        """
        async with self._backend.open_engine(cluster) as engine:
            repository = await resolve_repository(cluster, engine, requested)
            order = SnapshotOrder(repository, name, note, ",".join(indices) or "-*", partial=True, is_safeguard=True)
            return await self._start(lease, cluster, engine, order)

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def find_verification_error(self, cluster: Cluster, requested: str) -> str:
        """Verify the cluster's repository. Return why it fails, or an empty string if it passes or that is unknown."""
        with suppress(NoRepositoryError, EngineError):
            async with self._backend.open_engine(cluster) as engine:
                repository = await resolve_repository(cluster, engine, requested)
                return (await self._starter.verify_repository(cluster, engine, repository)).failure
        return ""

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def delete(self, cluster: Cluster, ref: str) -> None:
        """Delete a snapshot by ID or name, stopping it if it is still running.

        Raises NotFoundError, BusyError, and RefusedError if an index is mounted from it, or if its repository may be
        another cluster's.
        """
        set_audit_action("snapshot.delete", project_id=cluster.project_id, cluster_id=cluster.id)
        async with self._lock_cluster(cluster) as (engine, lease):
            snapshot = await locate_snapshot(cluster, engine, ref)
            set_audit_action("snapshot.delete", subject=snapshot.name)
            await require_deletable(await self._store.load_cluster(cluster.id), engine, snapshot)
            journal = self._create_journal(lease)
            await verify_repositories(engine, journal, snapshot.repository)  # while the snapshot is still evidence
            await self._delete_snapshots(lease, cluster, engine, [snapshot])
            with report_completed([f"the snapshot {snapshot.name} was deleted"]):
                await verify_repositories(engine, journal, snapshot.repository)

    @needs_permission(Permission.ROLL_BACK)
    async def rotate(self, cluster: Cluster) -> tuple[Rotation, ...]:
        """Point each repository affected by a rollback at an empty location, and make it writable again.

        Raises BusyError. If one cannot be rotated, RefusedError is raised after the others are done.
        """
        set_audit_action("snapshot.rotate", project_id=cluster.project_id, cluster_id=cluster.id)
        async with self._lock_cluster(cluster) as (engine, lease):
            journal = self._create_journal(lease)
            if (
                get_cluster_type(cluster.driver).is_provisioned
                and await journal.load_abandoned_history()
                and not await fetch_repository_location(engine, REPOSITORY)
            ):
                await add_repository(self._backend, self._create_sender(lease, engine), cluster)
            rotator, done = RepositoryRotator(engine, journal), list[str]()
            with report_completed(done):
                try:
                    await rotator.rotate_all()
                finally:
                    done += map(_describe_rotation, rotator.rotated)
                if rotator.unrotated:
                    remedy = advise_unrotated(cluster.name, (await journal.load_abandoned_history())[-1])
                    raise RefusedError("; ".join(map(describe_unrotated, rotator.unrotated.values())), remedy=remedy)
            return tuple(rotator.rotated)

    @needs_permission(Permission.TAKE_SNAPSHOTS)
    async def configure(self, cluster: Cluster, settings: SnapshotSettings, *, delete_automatic: bool = False) -> None:
        """Save the cluster's snapshot settings. A changed schedule applies from now on.

        `delete_automatic`: also delete all automatic snapshots. Raises UsageError for an invalid field, and
        RefusedError if an index is mounted from one of those snapshots.
        """
        set_audit_action("snapshot.policy", project_id=cluster.project_id, cluster_id=cluster.id)
        validate_settings(settings)
        if delete_automatic:
            async with self._lock_cluster(cluster) as (engine, lease):
                chosen = (await fetch_repository_choice(cluster, engine)).repository
                automatic = await self._lister.list_automatic_snapshots(cluster, engine, chosen.name) if chosen else []
                await self._delete_snapshots(lease, cluster, engine, [entry.observed for entry in automatic])
        before = cluster.snapshots
        same = (before.automatic, before.period, before.frequency) == (
            settings.automatic,
            settings.period,
            settings.frequency,
        )
        await self._snapshot_store.write_settings(cluster.id, settings, None if same else self._clock.now())

    # Automatic snapshots

    @needs_permission(Permission.INTERNAL)
    async def run(self, site: str | None = None) -> None:
        """Take scheduled snapshots until canceled, optionally only for the clusters of one `site`."""
        while True:  # runs for the lifetime of the process
            try:
                await self.take_due_snapshots(site)
            except ShardliftError as error:
                _log.warning("the database did not respond", error=error.message)
            await self._clock.sleep(_POLL_INTERVAL_S)

    @needs_permission(Permission.INTERNAL)
    async def take_due_snapshots(self, site: str | None = None) -> None:
        """Take all scheduled snapshots that are due. The next call retries any that fail or are blocked by a task.

        One stays due while it could fill a data disk, so that the next process watches it, or takes it again.
        """
        for schedule in await self._snapshot_store.list_schedules(site):
            due = schedule.settings.get_last_due_time(self._clock.now())
            if due <= schedule.until:
                continue
            name = f"{schedule.settings.prefix}-{due:%Y%m%d-%H%M}"
            try:
                if self._last_scheduled.get(schedule.cluster_id) != name:
                    await self._take_scheduled_snapshot(schedule, name)
                    self._last_scheduled[schedule.cluster_id] = name
                if not self._watches.is_data_disk_at_risk(schedule.cluster_id, name):
                    await self._snapshot_store.advance_schedule(schedule.cluster_id, due)
                self._logged_errors.pop(schedule.cluster_id, None)
            except Exception as error:  # noqa: BLE001  (one cluster must not hold up the others)
                if self._logged_errors.get(schedule.cluster_id) != str(error):
                    self._logged_errors[schedule.cluster_id] = str(error)
                    unexpected = None if isinstance(error, ShardliftError) else error
                    cluster = schedule.cluster_id
                    _log.warning("automatic snapshot is late", cluster=cluster, error=str(error), exc_info=unexpected)

    async def _take_scheduled_snapshot(self, schedule: AutomaticSnapshots, name: str) -> None:
        cluster = await self._store.load_cluster(schedule.cluster_id)
        async with self._lock_cluster(cluster) as (engine, lease):
            await self._create_sender(lease, engine).settle(format_snapshot_subject(name))
            repository = await resolve_repository(cluster, engine)
            # If another cluster's snapshot has this name, this one fails and the error is logged.
            existing = (await engine.fetch_snapshots(repository, [name], indices=False)).get(name)
            if existing is not None and not existing.foreign:
                await self._starter.record_start(cluster, existing)  # a crash has followed its start
                await self._watch_if_running(cluster, engine, existing)
                return
            await self._delete_expired_snapshots(lease, cluster, engine, repository)
            order = SnapshotOrder(repository, name, SnapshotNote(automatic=True), schedule.settings.indices)
            snapshot = await self._start(lease, cluster, engine, order)
            if snapshot.observed.unsafe:
                _log.warning(
                    "automatic snapshot may not restore", snapshot=name, remedy=advise_repository_rotation(cluster.name)
                )
            if snapshot.observed.verification is VerificationStatus.FAILED:
                _log.warning(
                    "automatic snapshot may not restore, because its repository failed verification",
                    snapshot=name,
                    error=snapshot.verification_error,
                    remedy=advise_repository_repair(cluster.name),
                )
            _log.info("automatic snapshot", cluster=cluster.name, snapshot=name)

    async def _delete_expired_snapshots(self, lease: Lease, cluster: Cluster, engine: Engine, repository: str) -> None:
        """Delete expired automatic snapshots, except for those that back a mounted index."""
        if not (automatic := await self._lister.list_automatic_snapshots(cluster, engine, repository)):
            return
        history = await self._lister.fetch_version_history(cluster, engine)
        for snapshot in list_expired_snapshots(cluster, automatic, history, self._clock.now()):
            try:
                await self._delete_snapshots(lease, cluster, engine, [snapshot.observed])
            except (EngineError, RefusedError) as error:  # must not prevent the new snapshot
                _log.warning(
                    "could not delete an old snapshot",
                    cluster=cluster.name,
                    snapshot=snapshot.observed.name,
                    error=error.message,
                )

    # Internal helpers

    async def _start(self, lease: Lease, cluster: Cluster, engine: Engine, order: SnapshotOrder) -> Snapshot:
        snapshot, watch = await self._starter.start(lease, cluster, engine, order)
        self._watches.start(watch, order.name)
        return replace(snapshot, needs_watch=self._watches.is_data_disk_at_risk(cluster.id, order.name))

    async def _watch_if_running(self, cluster: Cluster, engine: Engine, snapshot: ObservedSnapshot) -> None:
        if snapshot.state is SnapshotState.RUNNING:
            hosts, name = self._backend.get_cluster_driver(cluster), snapshot.name
            watch = await SnapshotDiskWatch.open(engine, hosts, cluster, snapshot.repository, running=name)
            self._watches.start(watch, name)

    async def _create_during_approval_wait(
        self, cluster: Cluster, task_id: str, name: str, description: str, indices: str
    ) -> Snapshot:
        async with self._backend.open_engine(cluster) as engine:
            requester = CanarySnapshotRequester(self._starter, self._leases, cluster, engine)
            skipped = await requester.start(task_id, name, description, indices)
            if not (found := await find_snapshots_by_name(cluster, engine, name)):
                raise EngineError(f"the snapshot {name} was deleted as soon as it had started", remedy="try again")
            await self._watch_if_running(cluster, engine, found[0])
            described = await self._describe_with_indices(cluster, engine, found[0])
            return replace(described, skipped=skipped, needs_watch=self._watches.is_data_disk_at_risk(cluster.id, name))

    async def _describe_with_indices(self, cluster: Cluster, engine: Engine, found: ObservedSnapshot) -> Snapshot:
        found = (await engine.fetch_snapshots(found.repository, [found.name])).get(found.name, found)
        described = await self._lister.describe_snapshot(cluster, engine, found)
        return (await self._mark_snapshots(cluster, engine, [described]))[0]

    async def _mark_snapshots(
        self, cluster: Cluster, engine: Engine, listed: Sequence[Snapshot]
    ) -> tuple[Snapshot, ...]:
        """Set `required_version`. First check an ended snapshot of a canary's wait, which may be unattended."""
        if not listed:
            return ()
        if cluster.running_task is not None:
            await SnapshotChecker(self._store, cluster, engine).close_ended_requests(cluster.running_task.id)
        return (await self._lister.fetch_version_history(cluster, engine)).mark_snapshots(listed)

    async def _delete_snapshots(
        self, lease: Lease, cluster: Cluster, engine: Engine, snapshots: Sequence[ObservedSnapshot]
    ) -> None:
        """Delete the given snapshots.

        If any of them backs a mounted index, an error is raised and none is deleted. Elasticsearch itself does not
        prevent such a deletion.
        """
        if not snapshots:
            return
        mounts = await engine.list_mounted_indices()
        for snapshot in snapshots:
            _require_not_mounted(snapshot, mounts)
        done: list[str] = []
        with report_completed(done):
            for snapshot in snapshots:
                repository, name = snapshot.repository, snapshot.name
                result = SnapshotResult(repository, name, exists=False)
                change = ClusterChange(format_snapshot_subject(name), f"delete the snapshot {quote_name(name)}", result)
                await self._create_sender(lease, engine).send(change, partial(engine.delete_snapshot, repository, name))
                done.append(f"the snapshot {name} was deleted")
                self._watches.forget(cluster.id, name)
                await self._objects.delete(cluster.project_id, snapshot.uuid)

    def _create_sender(self, lease: Lease, engine: Engine) -> ChangeSender:
        return ChangeSender.from_journal(self._create_journal(lease), engine)

    def _create_journal(self, lease: Lease) -> RollbackJournal:
        return RollbackJournal(self._store.database, lease)

    def _lock_cluster(self, cluster: Cluster) -> AbstractAsyncContextManager[tuple[Engine, Lease]]:
        return lock_cluster(self._store, self._backend, self._leases.hold, cluster)


@asynccontextmanager
async def lock_cluster(
    store: Store, backend: ClusterBackend, hold_lease: LeaseAcquirer, cluster: Cluster
) -> AsyncIterator[tuple[Engine, Lease]]:
    """Acquire the cluster lease, and yield (engine client, lease). Raises BusyError if the cluster is in use."""
    require_not_busy(cluster)
    async with hold_lease(cluster.id) as lease:
        require_not_busy(await store.load_cluster(cluster.id))  # a task may have started while we waited for the lease
        async with backend.open_engine(cluster) as engine:
            yield engine, lease


def _require_not_mounted(snapshot: ObservedSnapshot, mounts: Sequence[Mount]) -> None:
    if indices := [quote_name(mount.index) for mount in mounts if mount.is_backed_by(snapshot)]:
        raise RefusedError(
            f"the snapshot {quote_name(snapshot.name)} is the only complete copy of the indices mounted from it: "
            f"{format_names(indices)}",
            remedy="keep the snapshot; or first delete these indices, which loses their documents",
        )


def _describe_rotation(rotation: Rotation) -> str:
    name, archive = quote_name(rotation.repository), quote_name(rotation.archive)
    return f"repository {name} was rotated, and {archive} has its earlier snapshots"
