"""Snapshot management: manual and scheduled creation, listing and deletion.

The engine is the source of truth for which snapshots exist. Shardlift stores only what engines do not report:
descriptions, which snapshots were automatic, and the cluster's objects at that time. All snapshots of a cluster go to
one repository: a directory that its nodes share, or an adopted cluster's existing repository.
"""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta

import structlog

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, NotFoundError, RefusedError, ShardliftError, UsageError
from shardlift.execution.backend import Backend
from shardlift.execution.downtime.repositories import verify_repositories
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.protocol import Provisioner, able
from shardlift.model import FREQUENCIES, Cluster, Snapshot, SnapshotSeen, SnapshotSettings, SnapshotState, parse_period
from shardlift.model.abandoned_history import DIRECTORY_PREFIX, affected_since, locate, mark_unsafe, taken_since
from shardlift.model.backups import REPOSITORY, Mount, own_repository
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.snapshot import VerificationResult, VerificationStatus
from shardlift.model.values import listed, spelled
from shardlift.model.values.names import did_you_mean
from shardlift.planning.rules.backups import repair_remedy, rotation_remedy
from shardlift.store.encryption import EncryptionError
from shardlift.store.leases import Held, Lease
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import AutomaticSnapshots, Note, SnapshotStore
from shardlift.store.store import Store, require_free
from shardlift.store.way_back import WayBackJournal
from shardlift.system.clock import Clock
from shardlift.text.printed import named
from shardlift.text.readable import some
from shardlift.text.remedy import advise
from shardlift.work.repository_rotation import Rotation, rotate_repositories
from shardlift.work.repository_verification import RepositoryVerifier

_SNAPSHOTS_MAX = 500
_KEEP_DAYS_MAX = 90
_LOOK_S = 30.0
_ALL_OBJECTS = "templates, pipelines, scripts, policies and aliases"
_INDICES_MAX = 1024
_NAME = re.compile(r"[a-z][a-z0-9_-]{3,63}")
_PREFIX = re.compile(r"[a-z][a-z0-9_-]{0,31}")
_DESCRIPTION = re.compile(r"[^!<>=&\"'\\]{0,256}")
_INDICES = re.compile(r"[^\sA-Z\"\\<|>/?,#:]+(,[^\sA-Z\"\\<|>/?,#:]+)*")
_RATE = re.compile(r"-1|\d{1,4}([kmgtp]?b|[kmgtp])?", re.IGNORECASE)

_log = structlog.get_logger(__name__)


class NoRepositoryError(RefusedError):
    """The cluster has no usable snapshot directory, or no snapshot repository has been selected."""


@guarded
class Snapshots:
    """Manages the snapshots of all clusters. `held` acquires a cluster's lease for exclusive access."""

    def __init__(
        self,
        kept: SnapshotStore,
        objects: SnapshotObjectStore,
        store: Store,
        backend: Backend,
        clock: Clock,
        *,
        held: Held,
    ) -> None:
        self._kept = kept
        self._objects = objects
        self._store = store
        self._backend = backend
        self._clock = clock
        self._held = held
        self._told: dict[str, str] = {}

    @needs(Right.READ)
    async def list(self, cluster: Cluster) -> tuple[Snapshot, ...]:
        """Return the cluster's snapshots, newest first. Raises EngineError if the cluster is unreachable."""
        async with self._backend.engine(cluster) as engine:
            return await self._list(cluster, engine)

    @needs(Right.READ)
    async def find(self, cluster: Cluster, name: str) -> Snapshot | None:
        """Return the snapshot with this name, or None. Faster than listing all snapshots. Raises EngineError."""
        async with self._backend.engine(cluster) as engine:
            return await self._find(cluster, engine, name)

    @needs(Right.CHECK)
    async def obstacle(self, cluster: Cluster) -> ShardliftError | None:
        """Return the error that would prevent a snapshot even on an idle cluster, or None. Changes nothing."""
        try:
            async with self._backend.engine(cluster) as engine:
                repository = await _repository(cluster, engine, writes=True)
                listed = await engine.snapshots(repository, ())
                await self._require_safe(cluster, engine)
                if (recorded := await self._kept.verifications(cluster.id)).results:
                    _require_working(
                        cluster, repository, recorded.find_result(repository, await _location(cluster, engine))
                    )
            await self._require_room(cluster, {one.name for one in listed})
        except (RefusedError, UsageError, EngineError) as error:
            return error
        return None

    @needs(Right.TAKE_SNAPSHOTS)
    async def create(self, cluster: Cluster, name: str, *, description: str = "", indices: str = "") -> Snapshot:
        """Start a snapshot without waiting for it to finish.

        `indices`: comma-separated names and patterns; all by default.

        Raises UsageError for a duplicate or malformed name, BusyError while a task or another snapshot runs,
        NoRepositoryError if the nodes have no snapshot directory, RefusedError if the repository fails verification,
        and EngineError.
        """
        note("snapshot.create", project_id=cluster.project_id, cluster_id=cluster.id)
        _check("name", name, _NAME, "use 4 to 64 lowercase letters, digits, - or _, starting with a letter")
        _check("description", description, _DESCRIPTION, "use up to 256 characters, but none of !<>=&\"'\\")
        indices = ",".join(listed(indices))
        check_indices(indices)
        note("snapshot.create", subject=name)
        async with self._acting(cluster) as (engine, lease):
            return await self._create(lease, cluster, engine, name, Note(description), indices=indices)

    @needs(Right.INTERNAL)
    async def create_under(self, lease: Lease, cluster: Cluster, name: str, description: str) -> Snapshot:
        """Start a snapshot of all indices for a job that holds the lease. Raises the same errors as `create`."""
        async with self._backend.engine(cluster) as engine:
            await self._require_safe(cluster, engine)
            return await self._create(lease, cluster, engine, name, Note(description))

    @needs(Right.TAKE_SNAPSHOTS)
    async def create_partial(
        self, lease: Lease, cluster: Cluster, name: str, about: Note, indices: Sequence[str]
    ) -> Snapshot:
        """Start a partial snapshot of the global state and the readable shards of the given indices.

        Raises the same errors as `create`, except that a failed verification only marks the snapshot.
        """
        async with self._backend.engine(cluster) as engine:
            await self._require_safe(cluster, engine)
            return await self._create(
                lease, cluster, engine, name, about, indices=",".join(indices) or "-*", partial=True
            )

    @needs(Right.TAKE_SNAPSHOTS)
    async def find_failure(self, cluster: Cluster) -> str:
        """Verify the cluster's repository. Return why it fails, or an empty string if it passes or that is unknown."""
        with suppress(NoRepositoryError, EngineError):
            async with self._backend.engine(cluster) as engine:
                return (await self._verify(cluster, engine, await _repository(cluster, engine, writes=True))).failure
        return ""

    @needs(Right.TAKE_SNAPSHOTS)
    async def delete(self, cluster: Cluster, ref: str) -> None:
        """Delete a snapshot by ID or name, stopping it if it is still running.

        Raises NotFoundError, BusyError, and RefusedError if an index is mounted from it.
        """
        note("snapshot.delete", project_id=cluster.project_id, cluster_id=cluster.id)
        async with self._acting(cluster) as (engine, lease):
            found = _chosen(cluster, await self._list(cluster, engine, ()), ref)
            note("snapshot.delete", subject=found.seen.name)
            repository = await _repository(cluster, engine)
            await verify_repositories(engine, self._journal(lease), repository)  # while the snapshot is still evidence
            await self._delete(lease, cluster, engine, [found])
            await verify_repositories(engine, self._journal(lease), repository)

    @needs(Right.ROLL_BACK)
    async def rotate(self, cluster: Cluster) -> tuple[Rotation, ...]:
        """Move each repository affected by a rollback to an empty location. Raises BusyError and RefusedError."""
        note("snapshot.rotate", project_id=cluster.project_id, cluster_id=cluster.id)
        async with self._acting(cluster) as (engine, lease):
            journal = self._journal(lease)
            if kind_of(cluster.driver).created and await journal.abandoned() and not await _location(cluster, engine):
                await self._add_repository(lease, cluster, engine)
            return await rotate_repositories(engine, journal)

    @needs(Right.TAKE_SNAPSHOTS)
    async def configure(self, cluster: Cluster, settings: SnapshotSettings, *, delete_automatic: bool = False) -> None:
        """Save the cluster's snapshot settings. A changed schedule applies from now on.

        `delete_automatic`: also delete all automatic snapshots. Raises UsageError for an invalid field, and
        RefusedError if an index is mounted from one of those snapshots.
        """
        note("snapshot.policy", project_id=cluster.project_id, cluster_id=cluster.id)
        _check_settings(settings)
        if delete_automatic:
            async with self._acting(cluster) as (engine, lease):
                await self._delete(
                    lease, cluster, engine, [one for one in await self._automatic(cluster, engine) if one.automatic]
                )
        before = cluster.snapshots
        same = (before.automatic, before.period, before.frequency) == (
            settings.automatic,
            settings.period,
            settings.frequency,
        )
        await self._kept.write_settings(cluster.id, settings, None if same else self._clock.now())

    # Automatic snapshots

    @needs(Right.INTERNAL)
    async def run(self, site: str | None = None) -> None:
        """Take scheduled snapshots until canceled, optionally only for the clusters of one `site`."""
        while True:  # runs for the lifetime of the process
            try:
                await self.take_due(site)
            except ShardliftError as error:
                _log.warning("the database did not respond", error=error.message)
            await self._clock.sleep(_LOOK_S)

    @needs(Right.INTERNAL)
    async def take_due(self, site: str | None = None) -> None:
        """Take all scheduled snapshots that are due. The next call retries any that fail or are blocked by a task."""
        for wanted in await self._kept.automatic(site):
            due = wanted.settings.last_due(self._clock.now())
            if due <= wanted.until:
                continue
            try:
                await self._take_due(wanted, f"{wanted.settings.prefix}-{due:%Y%m%d-%H%M}")
                await self._kept.taken(wanted.cluster_id, due)
                self._told.pop(wanted.cluster_id, None)
            except Exception as error:  # noqa: BLE001  (one cluster must not hold up the others)
                if self._told.get(wanted.cluster_id) != str(error):
                    self._told[wanted.cluster_id] = str(error)
                    unexpected = None if isinstance(error, ShardliftError) else error
                    cluster = wanted.cluster_id
                    _log.warning("automatic snapshot is late", cluster=cluster, error=str(error), exc_info=unexpected)

    async def _take_due(self, wanted: AutomaticSnapshots, name: str) -> None:
        cluster = await self._store.cluster(wanted.cluster_id)
        async with self._acting(cluster) as (engine, lease):
            listed = await self._automatic(cluster, engine, name)
            # If another cluster's snapshot has this name, this one fails and the error is logged.
            if name in {one.seen.name for one in listed if not one.seen.foreign}:
                return  # the process crashed after taking the snapshot, but before recording it
            await self._expire(lease, cluster, engine, listed)
            taken = await self._create(
                lease, cluster, engine, name, Note(automatic=True), indices=wanted.settings.indices
            )
            if taken.seen.unsafe:
                _log.warning("automatic snapshot may not restore", snapshot=name, remedy=rotation_remedy(cluster.name))
            if taken.seen.verification is VerificationStatus.FAILED:
                _log.warning(
                    "automatic snapshot may not restore, because its repository failed verification",
                    snapshot=name,
                    error=taken.verification_error,
                    remedy=repair_remedy(cluster.name),
                )
            _log.info("automatic snapshot", cluster=cluster.name, snapshot=name)

    async def _expire(self, lease: Lease, cluster: Cluster, engine: Engine, listed: tuple[Snapshot, ...]) -> None:
        """Delete expired automatic snapshots, except the latest good one and any that an index is mounted from."""
        before = self._clock.now() - timedelta(days=cluster.snapshots.keep_days)
        automatic = [one for one in listed if one.automatic]
        complete = [one for one in automatic if one.seen.state is SnapshotState.SUCCESS]
        safe = [one for one in complete if not (one.seen.unsafe or cluster.verifications.is_suspect(one.seen))]
        newest = complete[:1] + safe[:1]
        for one in automatic:
            if one in newest or one.seen.started_at is None or one.seen.started_at >= before:
                continue
            try:
                await self._delete(lease, cluster, engine, [one])
            except (EngineError, RefusedError) as error:  # must not prevent the new snapshot
                _log.warning(
                    "could not delete an old snapshot",
                    cluster=cluster.name,
                    snapshot=one.seen.name,
                    error=error.message,
                )

    # Internal helpers

    async def _create(
        self,
        lease: Lease,
        cluster: Cluster,
        engine: Engine,
        name: str,
        about: Note,
        *,
        indices: str = "",
        partial: bool = False,
    ) -> Snapshot:
        repository = await _repository(cluster, engine, writes=True)
        listed = await engine.snapshots(repository, ())
        running = next((one.name for one in listed if one.state is SnapshotState.RUNNING), None)
        if running is not None:
            raise BusyError(
                f"cluster {cluster.name} is taking the snapshot {running}",
                field="cluster",
                value=cluster.id,
                remedy=advise("wait until `shardlift snapshot list {}` shows that it has finished", cluster.name),
            )
        names = {one.name for one in listed}
        if name in names:
            raise UsageError(
                f"a snapshot named {name!r} already exists", field="name", value=name, remedy="choose a different name"
            )
        await self._require_room(cluster, names, name)
        if kind_of(cluster.driver).created:
            await self._add_repository(lease, cluster, engine)
        await verify_repositories(engine, self._journal(lease), repository)
        verification = await self._verify(cluster, engine, repository)
        # Scheduled snapshots and restores go ahead, and so does an account that is not permitted to verify.
        if not (about.automatic or partial or verification.skipped):
            _require_working(cluster, repository, verification)
        # Write the note first, so that an automatic snapshot still expires after a lost response or a crash.
        await self._kept.write_note(cluster.id, name, about, names)
        objects = await _read_objects(cluster, engine)
        lease.check()
        try:
            await engine.take_snapshot(repository, name, indices or "*", partial=partial)
        except EngineError as error:
            if error.status == 404:  # noqa: PLR2004  # Not Found
                known = sorted({copy.index for copy in await engine.shards()})
                missing = next((one for one in indices.split(",") if "*" not in one and one not in known), "")
                remedy = f"{did_you_mean(missing, known)}specify existing indices, or omit the option"
                raise UsageError(error.message, field="indices", value=indices, remedy=remedy) from None
            raise
        if not cluster.snapshots.enabled:
            await self._kept.enable(cluster.id)
        begun = await self._find(cluster, engine, name)
        if begun is None:
            raise EngineError(f"the engine accepted snapshot {name}, but does not list it", remedy="try again")
        skipped = await self._save_objects(cluster, begun.seen, objects, listed)
        recorded = await self._kept.update_verifications(
            cluster.id, lambda known: known.add_snapshot(repository, begun.seen)
        )
        (seen,) = recorded.mark(repository, verification.location, [begun.seen])
        return replace(begun, seen=seen, skipped=skipped)

    async def _save_objects(
        self, cluster: Cluster, snapshot: SnapshotSeen, objects: ClusterObjects | None, others: Sequence[SnapshotSeen]
    ) -> tuple[str, ...]:
        """Save the cluster's objects with the snapshot. Return those that could not be saved."""
        if objects is None:
            return (_ALL_OBJECTS,)
        try:
            await self._objects.save(cluster, snapshot.uuid, objects, self._clock.now(), {one.uuid for one in others})
        except (EncryptionError, UsageError) as error:
            _log.warning("cannot save templates and aliases", cluster=cluster.name, error=error.message)
            return (_ALL_OBJECTS,)
        return objects.unreadable

    async def _verify(self, cluster: Cluster, engine: Engine, repository: str) -> VerificationResult:
        verifier = RepositoryVerifier(self._kept, self._clock, cluster, engine)
        return await verifier.verify(repository, await _location(cluster, engine))

    async def _delete(self, lease: Lease, cluster: Cluster, engine: Engine, snapshots: Sequence[Snapshot]) -> None:
        """Delete the snapshots, or none of them if an index is mounted from any. Elasticsearch does not check this."""
        if not snapshots:
            return
        mounts = await engine.mounts()
        for one in snapshots:
            _require_unneeded(one.seen, mounts)
        repository = await _repository(cluster, engine)
        for one in snapshots:
            lease.check()
            await engine.delete_snapshot(repository, one.seen.name)
            await self._objects.delete(cluster.project_id, one.seen.uuid)

    async def _require_safe(self, cluster: Cluster, engine: Engine) -> None:
        """Raise RefusedError if a new snapshot could reuse files from an upgrade that was rolled back."""
        if not (histories := (await self._store.cluster(cluster.id)).abandoned):
            return
        if location := await _location(cluster, engine):
            snapshots = await engine.snapshots(await _repository(cluster, engine))
            since = affected_since(histories, location, snapshots)
            names = taken_since(since, snapshots) if since else []
        else:  # the rollback dropped the registration, and the next snapshot adds it again
            names = [name for one in histories for known in (one.exposed or {}).values() for name in known]
        if names:
            raise RefusedError(
                f"a new snapshot may reuse files from a rolled-back upgrade, through {some([*map(named, names)])}",
                remedy=rotation_remedy(cluster.name),
            )

    def _journal(self, lease: Lease) -> WayBackJournal:
        return WayBackJournal(self._store.database, lease)

    async def _require_room(self, cluster: Cluster, names: Collection[str], name: str | None = None) -> None:
        """Raise UsageError if the cluster has reached the snapshot limit.

        Only Shardlift's own snapshots count, because lifecycle policies keep one for each mounted index.
        """
        own = len((await self._kept.notes(cluster.id)).keys() & names)
        if own >= _SNAPSHOTS_MAX:
            raise UsageError(
                f"Shardlift has already taken {own} snapshots of {cluster.name}",
                field="name",
                value=name,
                remedy=advise(
                    "list them with `shardlift snapshot list {}`, and permanently delete an old one with "
                    "`shardlift snapshot delete {} NAME`",
                    cluster.name,
                    cluster.name,
                ),
            )

    async def _add_repository(self, lease: Lease, cluster: Cluster, engine: Engine) -> None:
        provisioner = able(self._backend.hosts(cluster), Provisioner, "create a directory for snapshots")
        folder = await provisioner.snapshot_folder(cluster.nodes[0])
        if (current := await _location(cluster, engine)).startswith(f"{folder}/{DIRECTORY_PREFIX}"):
            folder = current
        rates = {
            "max_snapshot_bytes_per_sec": cluster.snapshots.max_snapshot_rate,
            "max_restore_bytes_per_sec": cluster.snapshots.max_restore_rate,
        }
        lease.check()
        try:
            await engine.add_repository(
                REPOSITORY, {"location": folder, **{key: rate for key, rate in rates.items() if rate}}
            )
        except EngineError as error:
            if "path.repo" not in error.message:
                raise
            raise NoRepositoryError(
                f"the nodes of cluster {cluster.name} cannot write snapshots: path.repo does not include {folder}",
                remedy=advise(
                    "add {} to path.repo on each node, and run `shardlift restart {}`; an upgrade also adds it",
                    folder,
                    cluster.name,
                ),
            ) from None

    async def _automatic(self, cluster: Cluster, engine: Engine, *more: str) -> tuple[Snapshot, ...]:
        """List all snapshots, fetching details only for automatic ones and those named in `more`."""
        notes = await self._kept.notes(cluster.id)
        return await self._list(cluster, engine, {*more, *(name for name, one in notes.items() if one.automatic)})

    async def _find(self, cluster: Cluster, engine: Engine, name: str) -> Snapshot | None:
        return next((one for one in await self._list(cluster, engine, {name}) if one.seen.name == name), None)

    async def _list(
        self, cluster: Cluster, engine: Engine, detailed: Collection[str] | None = None
    ) -> tuple[Snapshot, ...]:
        try:
            repository = await _repository(cluster, engine)
        except NoRepositoryError:
            return ()
        seen, notes = await asyncio.gather(engine.snapshots(repository, detailed), self._kept.notes(cluster.id))
        current, error = await self._store.cluster(cluster.id), ""
        if current.abandoned or current.verifications.results:
            location = await _location(cluster, engine)
            seen = tuple(
                current.verifications.mark(repository, location, mark_unsafe(current.abandoned, location, seen))
            )
            if result := current.verifications.find_result(repository, location):
                error = result.skipped or result.failure
        none = Note()
        found = [_snapshot(cluster, one, none if one.foreign else notes.get(one.name, none), error) for one in seen]
        return tuple(sorted(found, key=_started_s, reverse=True))

    def _acting(self, cluster: Cluster) -> AbstractAsyncContextManager[tuple[Engine, Lease]]:
        return acting(self._store, self._backend, self._held, cluster)


@asynccontextmanager
async def acting(store: Store, backend: Backend, held: Held, cluster: Cluster) -> AsyncIterator[tuple[Engine, Lease]]:
    """Acquire the cluster lease, and yield an engine client with it. Raises BusyError if the cluster is in use."""
    require_free(cluster)
    async with held(cluster.id) as lease:
        require_free(await store.cluster(cluster.id))  # a task may have started while we waited for the lease
        async with backend.engine(cluster) as engine:
            yield engine, lease


async def own_snapshot(cluster: Cluster, engine: Engine, ref: str) -> tuple[str, SnapshotSeen]:
    """Return the cluster's repository and the snapshot in it with this ID or name. Raises NotFoundError."""
    try:
        repository = await _repository(cluster, engine)
    except NoRepositoryError:
        raise _unknown(cluster, (), ref) from None

    async def read(detailed: Collection[str]) -> SnapshotSeen:
        known = [_snapshot(cluster, one, Note()) for one in await engine.snapshots(repository, detailed)]
        return _chosen(cluster, known, ref).seen

    return repository, await read({(await read(())).name})


def _chosen(cluster: Cluster, known: Sequence[Snapshot], ref: str) -> Snapshot:
    found = [one for one in known if ref in {one.id, one.seen.name}] or [one for one in known if one.id == spelled(ref)]
    if not found:
        raise _unknown(cluster, known, ref)
    return found[0]


def _unknown(cluster: Cluster, known: Sequence[Snapshot], ref: str) -> NotFoundError:
    hint = did_you_mean(ref, [one.seen.name for one in known])
    return NotFoundError(
        f"cluster {cluster.name} has no snapshot {ref!r}",
        field="snapshot",
        value=ref,
        remedy=advise("{}`shardlift snapshot list {}` lists all snapshots", hint, cluster.name),
    )


async def _read_objects(cluster: Cluster, engine: Engine) -> ClusterObjects | None:
    """Read the cluster's templates, pipelines and other objects, or return None on error.

    A snapshot without them is better than no snapshot.
    """
    try:
        return await engine.objects.read(cluster.engine)
    except EngineError as error:
        _log.warning("cannot read templates and aliases", cluster=cluster.name, error=error.message)
        return None


def _require_working(cluster: Cluster, repository: str, verification: VerificationResult | None) -> None:
    if verification and verification.failure:
        raise RefusedError(
            f"repository {named(repository)} failed verification: {verification.failure}",
            remedy=repair_remedy(cluster.name),
        )


def _require_unneeded(snapshot: SnapshotSeen, mounts: Sequence[Mount]) -> None:
    if indices := [named(mount.index) for mount in mounts if mount.needs(snapshot)]:
        raise RefusedError(
            f"the snapshot {named(snapshot.name)} is the only complete copy of the indices mounted from it: "
            f"{some(indices)}",
            remedy="keep the snapshot; or first delete these indices, which loses their documents",
        )


async def _repository(cluster: Cluster, engine: Engine, *, writes: bool = False) -> str:
    """Return the name of the cluster's snapshot repository.

    Raises NoRepositoryError if there is none, or if `writes` is set and it is read-only.
    """
    if kind_of(cluster.driver).created:
        return REPOSITORY
    found = await engine.repositories()
    own = own_repository(found, cluster.snapshots.bucket)
    if own is not None and not (writes and own.read_only):
        return own.name
    if own is not None:
        has = f"the repository {named(own.name)}, but it is read-only"
    elif found:
        has = f"several snapshot repositories: {some([one.name for one in found])}"
    else:
        has = "no snapshot repository"
    other = ", or specify one as `bucket` in the snapshot settings of the CSS API" if len(found) > 1 else ""
    raise NoRepositoryError(
        f"cluster {cluster.name} has {has}",
        remedy=f"register a writable repository named {REPOSITORY} (`shardlift docs snapshots`){other}",
    )


async def _location(cluster: Cluster, engine: Engine) -> str:
    """Return the location of the cluster's repository, or an empty string if it is not registered."""
    definition = (await engine.repository_definitions()).get(await _repository(cluster, engine))
    return locate(definition) if definition else ""


def _snapshot(cluster: Cluster, seen: SnapshotSeen, about: Note, verification_error: str = "") -> Snapshot:
    """Combine the engine's snapshot details with Shardlift's metadata.

    The ID is derived from the name, which is unique in a repository, so it does not need to be stored.
    """
    snapshot_id = str(uuid.uuid5(uuid.UUID(cluster.id), seen.name))
    return Snapshot(snapshot_id, about.description, about.automatic, seen, verification_error=verification_error)


def _started_s(snapshot: Snapshot) -> float:
    at = snapshot.seen.started_at
    return at.timestamp() if at else 0


def _check_settings(settings: SnapshotSettings) -> None:
    for field in ("max_snapshot_rate", "max_restore_rate"):
        _check(
            field, getattr(settings, field) or "-1", _RATE, "specify bytes per second, such as 40mb, or -1 for no limit"
        )
    if not settings.automatic:
        return
    _check("prefix", settings.prefix, _PREFIX, "use up to 32 lowercase letters, digits, - or _, starting with a letter")
    check_indices(settings.indices)
    if not 1 <= settings.keep_days <= _KEEP_DAYS_MAX:
        raise UsageError(
            "snapshots are kept for 1 to 90 days",
            field="keepday",
            value=settings.keep_days,
            remedy="specify a value in that range",
        )
    if settings.frequency not in FREQUENCIES:
        raise UsageError(
            "unsupported snapshot frequency",
            field="frequency",
            value=settings.frequency,
            remedy=f"choose one of: {', '.join(FREQUENCIES)}",
        )
    try:
        parse_period(settings.period)
    except ValueError as error:
        raise UsageError(
            f"invalid period: {error}", field="period", value=settings.period, remedy="write it as 02:00 GMT+08:00"
        ) from None


def check_indices(indices: str) -> None:
    """Raise UsageError unless `indices` is a valid comma-separated list of index names and patterns."""
    if indices and not (len(indices) <= _INDICES_MAX and indices.isprintable() and _INDICES.fullmatch(indices)):
        raise UsageError(
            "these are not valid index names",
            field="indices",
            value=indices,
            remedy="separate names and patterns with commas, such as books,logs-*, up to 1024 characters",
        )


def _check(field: str, value: str, form: re.Pattern[str], remedy: str) -> None:
    if not (value.isprintable() and form.fullmatch(value)):
        raise UsageError(f"this is not a valid {field}", field=field, value=value, remedy=remedy)
