"""The start of a snapshot, under the cluster lease: its checks, its request and its records."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus

import structlog

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.engine.protocol import Engine
from shardlift.errors import (
    BusyError,
    EngineError,
    ShardliftError,
    UsageError,
)
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.execution.downtime.repositories import verify_repositories
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import (
    Cluster,
    ClusterSettings,
    ObservedSnapshot,
    Snapshot,
    SnapshotState,
)
from shardlift.model.backups import REPOSITORY
from shardlift.model.changes import ClusterChange, SnapshotResult, format_snapshot_subject
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.restore import NameKind
from shardlift.model.snapshot import VerificationResult
from shardlift.model.snapshot_request import ALL_OBJECTS
from shardlift.model.values.names import format_name_suggestion
from shardlift.planning.restore.patterns import add_rebuilt_indices
from shardlift.snapshots.disk_watch import SnapshotDiskWatch
from shardlift.snapshots.leftovers import explain_vanished_snapshot
from shardlift.snapshots.listing import SnapshotLister
from shardlift.snapshots.origin import read_origin
from shardlift.snapshots.original_settings import compute_original_settings, describe_temporary_settings
from shardlift.snapshots.repository import (
    add_repository,
    fetch_repository_location,
    require_safe_repository,
    require_working_repository,
)
from shardlift.snapshots.repository_verification import RepositoryVerifier
from shardlift.store.encryption import EncryptionError
from shardlift.store.leases import Lease
from shardlift.store.rollback_journal import RollbackJournal
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import SnapshotNote, SnapshotStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_SNAPSHOTS_MAX = 500

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SnapshotOrder:
    """A snapshot to start. `indices` is empty for all.

    `partial`: it skips unavailable shards.
    `is_safeguard`: it precedes an upgrade, a rebuild or a restore. It then does not count against the limit, and is
    refused in a repository that is unsafe after a rollback.
    `saves_rollback_data`: the upgrade that follows also needs disk space.
    """

    repository: str
    name: str
    note: SnapshotNote
    indices: str = ""
    partial: bool = False
    is_safeguard: bool = False
    saves_rollback_data: bool = False


@dataclass(frozen=True)
class SnapshotStarter:
    """Starts snapshots. It checks no permissions."""

    snapshot_store: SnapshotStore
    objects: SnapshotObjectStore
    store: Store
    backend: ClusterBackend
    clock: Clock

    async def start(
        self,
        lease: Lease,
        cluster: Cluster,
        engine: Engine,
        order: SnapshotOrder,
        before_sending: Callable[[], Awaitable[None]] | None = None,
    ) -> tuple[Snapshot, SnapshotDiskWatch]:
        """Start a snapshot, whose disks the caller must then watch. `before_sending` runs once nothing prevents it."""
        repository, name = order.repository, order.name
        journal = RollbackJournal(self.store.database, lease)
        changes = ChangeSender.from_journal(journal, engine)
        await changes.settle(format_snapshot_subject(name))
        listed = await _list_all_snapshots(engine, repository)
        _require_no_conflict(cluster, order, listed)
        names = {snapshot.name for snapshot in listed}
        if order.is_safeguard:
            await require_safe_repository(self.store, cluster, engine, repository)
        else:
            await self._check_snapshot_limit(cluster, names, name)
        if get_cluster_type(cluster.driver).is_provisioned and repository == REPOSITORY:
            await add_repository(self.backend, changes, cluster)
        await verify_repositories(engine, journal, repository)
        verification = await self.verify_repository(cluster, engine, repository)
        # Scheduled snapshots and restores go ahead, and so does an account that is not permitted to verify.
        if not (order.note.automatic or order.partial or verification.skipped):
            require_working_repository(cluster, repository, verification)
        hosts = self.backend.get_cluster_driver(cluster)
        watch = await SnapshotDiskWatch.open(
            engine, hosts, cluster, repository, saves_rollback_data=order.saves_rollback_data
        )
        watch.require_room(order.indices)
        # Write the note first, so that an automatic snapshot still expires after a lost response or a crash.
        await self.snapshot_store.write_note(cluster.id, name, order.note, names)
        settings = await engine.fetch_settings()
        original = compute_original_settings(settings, await journal.list_unrestored_changes(), cluster.id)
        await self._save_objects(cluster, engine, name, listed, original)
        if order.indices and not order.is_safeguard:  # that has exact names
            existing = (name for name, kind in (await engine.restores.list_names()).items() if kind is NameKind.INDEX)
            order = replace(order, indices=add_rebuilt_indices(order.indices, existing))
        if before_sending is not None:
            await before_sending()
        await _send_order(cluster, changes, order, describe_temporary_settings(settings, original))
        started = (await engine.fetch_snapshots(repository, [name])).get(name)
        if started is None:
            cause = await explain_vanished_snapshot(engine, name)
            raise ShardliftError(f"the snapshot {name} has started, but {cause}", remedy="fix the cause")
        # Before 7.3, Elasticsearch drops the mark to choose it by. A restore's choice is only for its safety snapshot.
        if not (started.is_own or order.partial) and repository != REPOSITORY:
            await self.snapshot_store.store_repository_choice(cluster.id, repository)
        skipped = await self.record_start(cluster, started)
        lister = SnapshotLister(self.store, self.snapshot_store)
        return replace(await lister.describe_snapshot(cluster, engine, started), skipped=skipped), watch

    async def record_start(self, cluster: Cluster, started: ObservedSnapshot) -> tuple[str, ...]:
        """Complete the records of a snapshot, also after a crash. Return the objects that were not saved with it."""
        if not cluster.snapshots.enabled:
            await self.snapshot_store.update_settings(cluster.id, enabled=True)
        await self.snapshot_store.update_verifications(
            cluster.id, lambda known: known.add_snapshot(started.repository, started)
        )
        with suppress(EncryptionError):
            await self.objects.rename(cluster.project_id, _format_pending_key(cluster, started.name), started.uuid)
        return await self.list_skipped_objects(cluster, started.uuid)

    async def list_skipped_objects(self, cluster: Cluster, snapshot_uuid: str) -> tuple[str, ...]:
        with suppress(EncryptionError):
            if (objects := await self.objects.load(cluster.project_id, snapshot_uuid)) is not None:
                return objects.unreadable
        return (ALL_OBJECTS,)

    async def _save_objects(
        self,
        cluster: Cluster,
        engine: Engine,
        name: str,
        others: Sequence[ObservedSnapshot],
        settings: ClusterSettings | None,
    ) -> None:
        """Save the cluster's objects before the snapshot starts, so under its name: it has no UUID yet."""
        key = _format_pending_key(cluster, name)
        await self.objects.delete(cluster.project_id, key)
        if (objects := await _read_objects(cluster, engine)) is None:
            return
        objects = replace(objects, settings=settings)
        try:
            await self.objects.save(cluster, key, objects, self.clock.now(), {other.uuid for other in others})
        except (EncryptionError, UsageError) as error:
            _log.warning("cannot save templates and aliases", cluster=cluster.name, error=error.message)

    async def verify_repository(self, cluster: Cluster, engine: Engine, repository: str) -> VerificationResult:
        verifier = RepositoryVerifier(self.snapshot_store, self.clock, cluster, engine)
        return await verifier.verify(repository, await fetch_repository_location(engine, repository))

    async def _check_snapshot_limit(self, cluster: Cluster, names: Collection[str], name: str) -> None:
        """Raise UsageError if the cluster has reached the snapshot limit.

        Only snapshots taken by Shardlift count. Lifecycle policies keep a snapshot for each mounted index, and those
        could otherwise use up the limit.
        """
        own_count = len((await self.snapshot_store.load_snapshot_metadata(cluster.id)).keys() & names)
        if own_count >= _SNAPSHOTS_MAX:
            raise UsageError(
                f"Shardlift has already taken {own_count} snapshots of {cluster.name}",
                field="name",
                value=name,
                remedy=advise(
                    "list them with `shardlift snapshot list {}`, and permanently delete an old one with "
                    "`shardlift snapshot delete {} NAME`",
                    cluster.name,
                    cluster.name,
                ),
            )


def _format_pending_key(cluster: Cluster, name: str) -> str:
    return f"{cluster.id}/{name}"


async def _send_order(cluster: Cluster, changes: ChangeSender, order: SnapshotOrder, temporary_settings: str) -> None:
    engine, repository, name, indices = changes.engine, order.repository, order.name, order.indices
    result = SnapshotResult(repository, name, exists=True)
    change = ClusterChange(format_snapshot_subject(name), f"start the snapshot {name}", result)
    take = partial(engine.take_snapshot, partial=order.partial, temporary_settings=temporary_settings)
    try:
        await changes.send(change, lambda: take(repository, name, indices or "*"))
    except UnknownOutcomeError as error:
        error.remedy = advise("try again unless `shardlift snapshot list {}` shows {}", cluster.name, name)
        raise
    except EngineError as error:
        if error.status == HTTPStatus.NOT_FOUND and indices:
            known = sorted({copy.index for copy in await engine.fetch_shards()})
            missing = next((index for index in indices.split(",") if "*" not in index and index not in known), "")
            remedy = f"{format_name_suggestion(missing, known)}specify existing indices, or none for all"
            reason = f"{cluster.name} has no index {quote_name(missing)}" if missing else error.message
            raise UsageError(reason, field="indices", value=indices, remedy=remedy) from None
        raise


async def _list_all_snapshots(engine: Engine, target: str) -> list[ObservedSnapshot]:
    """List the target repository, and the other writable ones that can be read. Shardlift's records span them all."""
    listed = list(await engine.list_snapshots(target, ()))
    for repository in await engine.list_repositories():
        if repository.name != target and repository.can_receive_backups:
            with suppress(EngineError):
                listed += await engine.list_snapshots(repository.name, ())
    return listed


def _require_no_conflict(cluster: Cluster, order: SnapshotOrder, listed: Sequence[ObservedSnapshot]) -> None:
    name = order.name
    in_target = (snapshot for snapshot in listed if snapshot.repository == order.repository)
    running = next((snapshot.name for snapshot in in_target if snapshot.state is SnapshotState.RUNNING), None)
    if running is not None:
        raise BusyError(
            f"cluster {cluster.name} is taking the snapshot {running}",
            field="cluster",
            value=cluster.id,
            remedy=advise("wait until `shardlift snapshot list {}` shows that it has finished", cluster.name),
        )
    if any(snapshot.name == name for snapshot in listed):
        raise UsageError(
            f"a snapshot named {name!r} already exists", field="name", value=name, remedy="choose a different name"
        )


async def _read_objects(cluster: Cluster, engine: Engine) -> ClusterObjects | None:
    """Read the cluster's templates, pipelines and other objects, or return None on error.

    A snapshot without them is better than no snapshot.
    """
    try:
        objects = await engine.objects.read(cluster.engine)
    except EngineError as error:
        _log.warning("cannot read templates and aliases", cluster=cluster.name, error=error.message)
        return None
    if get_cluster_type(cluster.driver).real:
        with suppress(EngineError):
            objects = replace(objects, origin=await read_origin(engine, objects.indices))
    with suppress(EngineError):  # without them, a restore checks the allocation filters after it has started
        return replace(objects, placements=await engine.restores.fetch_placement_settings())
    return objects
