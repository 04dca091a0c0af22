"""Listing of the snapshots in all of a cluster's repositories, and lookup by ID or name."""

import asyncio
import math
import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from shardlift.engine.protocol import Engine
from shardlift.engine.snapshot_search import SnapshotSearch
from shardlift.errors import EngineError, NotFoundError, RefusedError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ObservedNode, ObservedRepository, ObservedSnapshot, Snapshot
from shardlift.model.abandoned_history import find_original_repository, get_repository_location
from shardlift.model.backups import REPOSITORY, SnapshotNeeds
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.snapshot_releases import find_release
from shardlift.model.upgrade_periods import UpgradePeriods, mark_required_versions, reconcile_periods
from shardlift.model.values import normalize_keyword
from shardlift.model.values.names import format_name_suggestion
from shardlift.store.snapshots import SnapshotNote, SnapshotStore
from shardlift.store.store import Store


@dataclass(frozen=True)
class VersionHistory:
    """A cluster's upgrade periods and current nodes, which determine the version that a snapshot needs.

    `known_since`: the cluster's releases before that time are unknown.
    `writable`: the repositories that the cluster writes to. Those of a read-only one may be another cluster's.
    """

    periods: UpgradePeriods
    nodes: Sequence[ObservedNode]
    known_since: datetime
    writable: Collection[str]

    def mark_snapshots(self, snapshots: Sequence[Snapshot]) -> tuple[Snapshot, ...]:
        """Return the snapshots with `required_version` set, and with the known release in place of a range."""
        marked = mark_required_versions((snapshot.observed for snapshot in snapshots), self.periods, self.nodes)
        named = map(self._name_release, marked)
        return tuple(replace(snapshot, observed=new) for snapshot, new in zip(snapshots, named, strict=True))

    def _name_release(self, snapshot: ObservedSnapshot) -> ObservedSnapshot:
        is_recent = snapshot.started_at is not None and snapshot.started_at >= self.known_since
        is_known = snapshot.is_own or (is_recent and snapshot.repository in self.writable)
        release = find_release(snapshot, self.periods, self.nodes) if is_known else None
        return snapshot if release is None else replace(snapshot, version=str(release))


@dataclass(frozen=True)
class SnapshotListing:
    """The snapshots of a cluster, newest first, and the error of each repository that could not be read."""

    snapshots: tuple[Snapshot, ...]
    errors: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class SnapshotLister:
    """Lists the engine's snapshots together with what Shardlift has recorded about them."""

    _store: Store
    _snapshot_store: SnapshotStore

    async def list_snapshots(self, cluster: Cluster, engine: Engine) -> SnapshotListing:
        """List all repositories. Only the newest snapshots have their indices. Raises EngineError if none is readable.

        The unsafe snapshots that a rotation has left behind are omitted.
        """

        async def list_without_indices(snapshots: list[ObservedSnapshot]) -> SnapshotNeeds:
            readable = (snapshot for snapshot in snapshots if snapshot.indices is None and snapshot.started_at)
            return SnapshotNeeds(sorted(readable, key=_get_start_timestamp, reverse=True))

        repositories = await _list_repositories(cluster, engine)
        search = SnapshotSearch(engine, timeout_s=math.inf)  # each request has its own timeout
        await search.list_snapshots(repositories, all_details=True)
        if search.errors and len(search.errors) == len(repositories):
            raise next(iter(search.errors.values()))
        await search.read_until_decided(list_without_indices)
        await search.explain_unreadable()
        described = await self._describe(cluster, engine, _drop_duplicates(search.snapshots, repositories))
        shown = (entry for entry in described if not (entry.archive and entry.observed.unsafe))
        errors = {repository: error.message for repository, error in search.errors.items()}
        return SnapshotListing(tuple(sorted(shown, key=lambda entry: -_get_start_timestamp(entry.observed))), errors)

    async def list_automatic_snapshots(self, cluster: Cluster, engine: Engine, repository: str) -> list[Snapshot]:
        """List the snapshots that Shardlift's schedule has taken in one repository, newest first."""
        notes = await self._snapshot_store.load_snapshot_metadata(cluster.id)
        listed = await engine.list_snapshots(repository, {name for name, note in notes.items() if note.automatic})
        automatic = (entry for entry in await self._describe(cluster, engine, listed) if entry.automatic)
        return sorted(automatic, key=lambda entry: -_get_start_timestamp(entry.observed))

    async def describe_snapshot(self, cluster: Cluster, engine: Engine, snapshot: ObservedSnapshot) -> Snapshot:
        """Add what Shardlift has recorded. Only after a rollback does that depend on the other snapshots."""
        has_rollbacks = bool((await self._store.load_cluster(cluster.id)).abandoned)
        listed = await engine.list_snapshots(snapshot.repository) if has_rollbacks else ()
        described = await self._describe(
            cluster, engine, [snapshot, *(other for other in listed if other.name != snapshot.name)]
        )
        return described[0]

    async def _describe(self, cluster: Cluster, engine: Engine, listed: Sequence[ObservedSnapshot]) -> list[Snapshot]:
        record = await self._store.load_cluster(cluster.id)
        notes = await self._snapshot_store.load_snapshot_metadata(cluster.id)
        needs_locations = listed and (record.abandoned or record.verifications.results)
        definitions = await engine.fetch_repository_definitions() if needs_locations else {}
        locations = {name: get_repository_location(definition) for name, definition in definitions.items()}
        marked = SnapshotMarks(record.abandoned, record.verifications, locations).mark_snapshots(listed)
        by_key = {(snapshot.repository, snapshot.name): snapshot for snapshot in marked}
        described = []
        for snapshot_id, entry in _assign_ids(cluster, listed).items():
            observed, repository = by_key[entry.repository, entry.name], entry.repository
            note = SnapshotNote() if observed.foreign else notes.get(observed.name, SnapshotNote())
            result = record.verifications.find_result(repository, locations.get(repository, ""))
            error = (result.skipped or result.failure) if result else ""
            is_archived = find_original_repository(record.abandoned, repository) not in {None, repository}
            described.append(
                Snapshot(snapshot_id, note.description, note.automatic, observed, (), error, repository * is_archived)
            )
        return described

    async def fetch_version_history(self, cluster: Cluster, engine: Engine) -> VersionHistory:
        nodes = await engine.fetch_nodes()
        recorded = (await self._store.load_cluster(cluster.id)).upgrade_periods
        starts = (datetime.fromtimestamp(node.started_at_ms / 1000, UTC) for node in nodes if node.started_at_ms)
        writable = {repository.name for repository in await engine.list_repositories() if not repository.read_only}
        return VersionHistory(reconcile_periods(recorded, nodes), nodes, min([cluster.created_at, *starts]), writable)


async def find_snapshots_by_name(cluster: Cluster, engine: Engine, name: str) -> list[ObservedSnapshot]:
    """Return the different snapshots with this name, without their indices and without listing any repository.

    Raises EngineError if there is none, and a repository could not be read.
    """
    repositories = await _list_repositories(cluster, engine)
    reads = (engine.fetch_snapshots(repository, [name], indices=False) for repository in repositories)
    results = await asyncio.gather(*reads, return_exceptions=True)
    found = [result[name] for result in results if isinstance(result, dict) and name in result]
    for result in results:
        if isinstance(result, BaseException) and not (found and isinstance(result, EngineError)):
            raise result
    return _drop_duplicates(found, repositories)


async def locate_snapshot(
    cluster: Cluster, engine: Engine, ref: str, *, prefers_writable: bool = True
) -> ObservedSnapshot:
    """Return the snapshot with this name or ID, without its indices.

    `prefers_writable`: of several with the same name, return the one in a writable repository. Only that one can have
    just been taken, or be deleted. Raises NotFoundError, RefusedError if the name is ambiguous, and EngineError.
    """
    found = await find_snapshots_by_name(cluster, engine, ref)
    if not found:
        return await _find_in_listings(cluster, engine, ref)
    if len(found) == 1:
        return found[0]
    if prefers_writable:
        writable = {repository.name for repository in await engine.list_repositories() if not repository.read_only}
        if len(preferred := [snapshot for snapshot in found if snapshot.repository in writable]) == 1:
            return preferred[0]
    choices = (
        f"{snapshot_id} is in repository {quote_name(snapshot.repository)}"
        + (f", from {snapshot.started_at:%Y-%m-%d %H:%M} UTC" if snapshot.started_at else "")
        for snapshot_id, snapshot in _assign_ids(cluster, found).items()
    )
    raise RefusedError(
        f"{len(found)} different snapshots are named {quote_name(ref)}",
        remedy=f"use one of their IDs in place of the name: {'; '.join(choices)}",
    )


async def _find_in_listings(cluster: Cluster, engine: Engine, ref: str) -> ObservedSnapshot:
    """Find a snapshot by its ID, or one whose details are unreadable by its name."""
    repositories = await _list_repositories(cluster, engine)
    listed = [snapshot for repository in repositories for snapshot in await engine.list_snapshots(repository, ())]
    for snapshot_id, snapshot in _assign_ids(cluster, _drop_duplicates(listed, repositories)).items():
        if snapshot.name == ref or snapshot_id == normalize_keyword(ref):
            return (await engine.add_snapshot_details([snapshot]))[0]
    hint = format_name_suggestion(ref, [snapshot.name for snapshot in listed])
    raise NotFoundError(
        f"cluster {cluster.name} has no snapshot {ref!r}",
        field="snapshot",
        value=ref,
        remedy=advise("{}`shardlift snapshot list {}` lists all snapshots", hint, cluster.name),
    )


async def _list_repositories(cluster: Cluster, engine: Engine) -> list[str]:
    """Return the names of the repositories. The one that most likely receives the cluster's snapshots is first."""

    def get_rank(repository: ObservedRepository) -> tuple[bool, bool, bool]:
        return repository.read_only, repository.name != cluster.snapshots.bucket, repository.name != REPOSITORY

    return [repository.name for repository in sorted(await engine.list_repositories(), key=get_rank)]


def _drop_duplicates(snapshots: Iterable[ObservedSnapshot], repositories: Sequence[str]) -> list[ObservedSnapshot]:
    """Sort by repository, and keep each snapshot once, because a location can be registered under several names."""
    unique: dict[tuple[str, str], ObservedSnapshot] = {}
    for snapshot in sorted(snapshots, key=lambda snapshot: repositories.index(snapshot.repository)):
        unique.setdefault((snapshot.name, snapshot.uuid), snapshot)
    return list(unique.values())


def _assign_ids(cluster: Cluster, snapshots: Collection[ObservedSnapshot]) -> dict[str, ObservedSnapshot]:
    """Derive the IDs from the names, so that they need not be stored. A repeated name also uses its repository."""
    namespace = uuid.UUID(cluster.id)
    by_id: dict[str, ObservedSnapshot] = {}
    for snapshot in snapshots:
        snapshot_id = str(uuid.uuid5(namespace, snapshot.name))
        if snapshot_id in by_id:
            snapshot_id = str(uuid.uuid5(namespace, f"{snapshot.repository}/{snapshot.name}"))
        by_id[snapshot_id] = snapshot
    return by_id


def _get_start_timestamp(snapshot: ObservedSnapshot) -> float:
    return snapshot.started_at.timestamp() if snapshot.started_at else 0
