"""Listing of a cluster's snapshots, and lookup by ID or name."""

import asyncio
import uuid
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.engine.protocol import Engine
from shardlift.errors import (
    NotFoundError,
)
from shardlift.messages.remedy import advise
from shardlift.model import (
    Cluster,
    ObservedNode,
    ObservedSnapshot,
    Snapshot,
)
from shardlift.model.abandoned_history import (
    get_repository_location,
    mark_unsafe_snapshots,
)
from shardlift.model.upgrade_periods import UpgradePeriods, mark_required_versions, reconcile_periods
from shardlift.model.values import normalize_keyword
from shardlift.model.values.names import format_name_suggestion
from shardlift.snapshots.repository import NoRepositoryError, fetch_repository_location, resolve_repository
from shardlift.store.snapshots import SnapshotNote, SnapshotStore
from shardlift.store.store import Store


@dataclass(frozen=True)
class VersionHistory:
    """A cluster's upgrade periods and current nodes, which determine the version that a snapshot needs."""

    periods: UpgradePeriods
    nodes: Sequence[ObservedNode]

    def mark_snapshots(self, snapshots: Sequence[Snapshot]) -> tuple[Snapshot, ...]:
        """Return the snapshots with `required_version` set."""
        marked = mark_required_versions((snapshot.observed for snapshot in snapshots), self.periods, self.nodes)
        return tuple(replace(snapshot, observed=new) for snapshot, new in zip(snapshots, marked, strict=True))


@dataclass(frozen=True)
class SnapshotLister:
    """Lists the engine's snapshots together with what Shardlift has recorded about them."""

    _store: Store
    _snapshot_store: SnapshotStore

    async def list_snapshots_with_selected_details(
        self, cluster: Cluster, engine: Engine, *more: str
    ) -> tuple[Snapshot, ...]:
        """List all snapshots, fetching details only for automatic ones and those named in `more`."""
        notes = await self._snapshot_store.load_snapshot_metadata(cluster.id)
        return await self.list_snapshots(
            cluster, engine, {*more, *(name for name, note in notes.items() if note.automatic)}
        )

    async def find_snapshot(self, cluster: Cluster, engine: Engine, name: str) -> Snapshot | None:
        return next(
            (
                snapshot
                for snapshot in await self.list_snapshots(cluster, engine, {name})
                if snapshot.observed.name == name
            ),
            None,
        )

    async def list_snapshots(
        self, cluster: Cluster, engine: Engine, detailed: Collection[str] | None = None
    ) -> tuple[Snapshot, ...]:
        try:
            repository = await resolve_repository(cluster, engine)
        except NoRepositoryError:
            return ()
        observed, notes = await asyncio.gather(
            engine.list_snapshots(repository, detailed), self._snapshot_store.load_snapshot_metadata(cluster.id)
        )
        current = await self._store.load_cluster(cluster.id)
        error = ""
        if current.abandoned or current.verifications.results:
            location = await fetch_repository_location(cluster, engine)
            observed = tuple(
                current.verifications.mark_snapshots(
                    repository, location, mark_unsafe_snapshots(current.abandoned, location, observed)
                )
            )
            if result := current.verifications.find_result(repository, location):
                error = result.skipped or result.failure
        none = SnapshotNote()
        snapshots = [
            _build_snapshot(cluster, snapshot, none if snapshot.foreign else notes.get(snapshot.name, none), error)
            for snapshot in observed
        ]
        return tuple(sorted(snapshots, key=_get_start_timestamp, reverse=True))

    async def list_archived_snapshots(
        self, cluster: Cluster, engine: Engine, current: Sequence[Snapshot]
    ) -> tuple[Snapshot, ...]:
        """List the safe snapshots that rotations have left behind, newest first, except the names in `current`."""
        record = await self._store.load_cluster(cluster.id)
        if not record.abandoned:
            return ()
        try:
            repository = await resolve_repository(cluster, engine)
        except NoRepositoryError:
            return ()
        definitions = await engine.fetch_repository_definitions()
        notes = await self._snapshot_store.load_snapshot_metadata(cluster.id)
        found: dict[str, Snapshot] = {}
        for archive in (repository + history.archive_suffix for history in record.abandoned):
            if archive not in definitions:
                continue
            location = get_repository_location(definitions[archive])
            marked = mark_unsafe_snapshots(record.abandoned, location, await engine.list_snapshots(archive))
            for observed in record.verifications.mark_snapshots(repository, location, marked):
                if not observed.unsafe:
                    snapshot = _build_snapshot(cluster, observed, notes.get(observed.name, SnapshotNote()))
                    found[observed.name] = replace(snapshot, archive=archive)
        for snapshot in current:
            found.pop(snapshot.observed.name, None)
        return tuple(sorted(found.values(), key=_get_start_timestamp, reverse=True))

    async def fetch_version_history(self, cluster: Cluster, engine: Engine) -> VersionHistory:
        nodes = await engine.fetch_nodes()
        recorded = (await self._store.load_cluster(cluster.id)).upgrade_periods
        return VersionHistory(reconcile_periods(recorded, nodes), nodes)


async def fetch_cluster_snapshot(cluster: Cluster, engine: Engine, ref: str) -> tuple[str, ObservedSnapshot]:
    """Return the snapshot with this ID or name, and the cluster's repository or archive. Raises NotFoundError."""
    try:
        repository = await resolve_repository(cluster, engine)
    except NoRepositoryError:
        raise _make_not_found_error(cluster, (), ref) from None

    try:
        return repository, await _fetch_snapshot(cluster, engine, repository, ref)
    except NotFoundError:
        for archive in (repository + history.archive_suffix for history in reversed(cluster.abandoned)):
            with suppress(NotFoundError):
                return archive, await _fetch_snapshot(cluster, engine, archive, ref)
        raise


async def _fetch_snapshot(cluster: Cluster, engine: Engine, repository: str, ref: str) -> ObservedSnapshot:
    async def select(detailed: Collection[str]) -> ObservedSnapshot:
        known = [
            _build_snapshot(cluster, snapshot, SnapshotNote())
            for snapshot in await engine.list_snapshots(repository, detailed)
        ]
        return select_snapshot(cluster, known, ref).observed

    return await select({(await select(())).name})


def select_snapshot(cluster: Cluster, known: Sequence[Snapshot], ref: str) -> Snapshot:
    matches = [snapshot for snapshot in known if ref in {snapshot.id, snapshot.observed.name}] or [
        snapshot for snapshot in known if snapshot.id == normalize_keyword(ref)
    ]
    if not matches:
        raise _make_not_found_error(cluster, known, ref)
    return matches[0]


def _make_not_found_error(cluster: Cluster, known: Sequence[Snapshot], ref: str) -> NotFoundError:
    hint = format_name_suggestion(ref, [snapshot.observed.name for snapshot in known])
    return NotFoundError(
        f"cluster {cluster.name} has no snapshot {ref!r}",
        field="snapshot",
        value=ref,
        remedy=advise("{}`shardlift snapshot list {}` lists all snapshots", hint, cluster.name),
    )


def _build_snapshot(
    cluster: Cluster, observed: ObservedSnapshot, metadata: SnapshotNote, verification_error: str = ""
) -> Snapshot:
    """Combine the engine's snapshot details with Shardlift's metadata.

    The ID is derived from the name, which is unique in a repository, so it does not need to be stored.
    """
    snapshot_id = str(uuid.uuid5(uuid.UUID(cluster.id), observed.name))
    return Snapshot(
        snapshot_id, metadata.description, metadata.automatic, observed, verification_error=verification_error
    )


def _get_start_timestamp(snapshot: Snapshot) -> float:
    at = snapshot.observed.started_at
    return at.timestamp() if at else 0
