"""Restores of snapshots: into the same cluster, or into another one of its project.

The engine does the work, and alone knows how it stands. So Shardlift stores nothing, and its end stops no restore.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import StrEnum
from http import HTTPStatus

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, NotFoundError, RefusedError, wrong_value
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, SnapshotSeen, SnapshotState
from shardlift.model.restore import IndexRestore, RestoreOrder
from shardlift.model.values import WrongValueError, listed
from shardlift.model.values.renaming import Renaming
from shardlift.planning.restore import RestorePlan, plan_restore, require_readable, require_room
from shardlift.store.leases import Held, Lease
from shardlift.store.store import Store
from shardlift.text.printed import command, named
from shardlift.text.readable import some
from shardlift.work.snapshots import acting, check_indices, own_snapshot


class RestoreStatus(StrEnum):
    """A restore has FAILED once no other shard is left than those that never start."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"


@dataclass(frozen=True, slots=True)
class Begun:
    """A restore that the engine has accepted."""

    snapshot: str
    target: Cluster
    plan: RestorePlan


@dataclass(frozen=True, slots=True)
class Standing:
    """The indices of a cluster that come from one snapshot."""

    snapshot: str
    indices: tuple[IndexRestore, ...]

    @property
    def status(self) -> RestoreStatus:
        if any(one.left > one.failed for one in self.indices):
            return RestoreStatus.RUNNING
        return RestoreStatus.FAILED if any(one.failed for one in self.indices) else RestoreStatus.SUCCESS

    @property
    def started_at(self) -> datetime | None:
        """When the newest of its indices began, None if none has."""
        newest = max(one.started_at_ms for one in self.indices)
        return datetime.fromtimestamp(newest / 1000, UTC) if newest else None


@dataclass(frozen=True, slots=True)
class Standings:
    """`restores`: the unfinished ones first, then the newest. `indices`: all that the cluster has."""

    restores: tuple[Standing, ...]
    indices: tuple[str, ...]


@guarded
class Restores:
    """The restores of all clusters. `held` takes a cluster's lease."""

    def __init__(self, store: Store, backend: Backend, held: Held) -> None:
        self._store = store
        self._backend = backend
        self._held = held

    @needs(Right.READ)
    async def standings(self, cluster: Cluster) -> Standings:
        """Return how the restores into this cluster stand, whoever has begun them. Raises EngineError."""
        async with self._backend.engine(cluster) as engine:
            seen = await engine.restores.seen()
        return Standings(_by_snapshot(seen.restored), seen.indices)

    @needs(Right.TAKE_SNAPSHOTS)
    async def begin(self, source: Cluster, ref: str, *, into: str = "", indices: str = "", renaming: Renaming) -> Begun:
        """Start to restore a snapshot, given by id or name, and return while the engine works.

        `into`: another cluster of the project. `indices`: names and patterns joined by commas; all by default. Raises
        UsageError, NotFoundError, BusyError while a task runs on the target, RefusedError and EngineError.
        """
        note("snapshot.restore", project_id=source.project_id, cluster_id=source.id)
        indices = ",".join(listed(indices))
        check_indices(indices)
        target = await self._store.cluster(into, source.project_id) if into else source
        note("snapshot.restore", cluster_id=target.id)
        try:
            async with self._backend.engine(source) as engine:
                repository, snapshot = await _found(source, engine, ref)
        except EngineError as error:
            if error.may_pass and target.id != source.id:
                instead = command("shardlift snapshot restore {} {}", target.name, ref)
                error.remedy = f"if {source.name} is lost, `{instead}` looks in the repositories of {target.name}"
            raise
        note("snapshot.restore", subject=snapshot.name if target.id == source.id else f"{source.name}/{snapshot.name}")
        _require_finished(snapshot, source)
        async with acting(self._store, self._backend, self._held, target) as (engine, lease):
            nodes, settings = await asyncio.gather(engine.nodes_with_load(), engine.settings(defaults=True))
            require_readable(snapshot, target.name, nodes)
            if target.id != source.id:
                repository = await _shared(engine, snapshot, source, target)
            contents = await engine.restores.contents(repository, snapshot.name)
            plan = plan_restore(contents, indices, renaming, await engine.restores.names())
            require_room(plan, target.name, nodes, settings)
            order = RestoreOrder(
                repository, snapshot.name, plan.names, plan.aliases, renaming.pattern, renaming.replacement
            )
            return Begun(snapshot.name, target, await _ordered(engine, lease, order, plan, target))


def renaming_of(template: str) -> Renaming:
    """Return the renaming for a text such as `restored-*`. Raises UsageError."""
    try:
        return Renaming.of_template(template)
    except WrongValueError as error:
        raise wrong_value(error, "rename", template) from None


async def _found(cluster: Cluster, engine: Engine, ref: str) -> tuple[str, SnapshotSeen]:
    """Return repository and details of a snapshot. A new cluster has those of a lost one in a further repository."""
    try:
        return await own_snapshot(cluster, engine, ref)
    except NotFoundError:
        holders = await engine.restores.holders(ref)
        if not holders:
            raise
    if len({*holders.values()}) > 1:
        raise RefusedError(
            f"different snapshots have the name {named(ref)}, in the repositories {some([*map(named, holders)])}",
            remedy="unregister the repositories that you do not mean",
        )
    repository = min(holders)
    return repository, next(one for one in await engine.snapshots(repository, {ref}) if one.name == ref)


def _require_finished(snapshot: SnapshotSeen, source: Cluster) -> None:
    shows = command("shardlift snapshot list {}", source.name)
    if snapshot.state is SnapshotState.RUNNING:
        raise BusyError(
            f"the snapshot {named(snapshot.name)} still runs", remedy=f"wait until `{shows}` shows that it has ended"
        )
    if snapshot.state is SnapshotState.FAILED:
        raise RefusedError(
            f"the snapshot {named(snapshot.name)} has failed, or lost its files", remedy=f"`{shows}` shows the others"
        )


async def _shared(engine: Engine, snapshot: SnapshotSeen, source: Cluster, target: Cluster) -> str:
    """Return the target's name for the repository. The id decides, because both may have a snapshot of one name."""
    holders = await engine.restores.holders(snapshot.name, snapshot.uuid) if snapshot.uuid else {}
    if not holders:
        raise RefusedError(
            f"no repository of {target.name} has the snapshot {named(snapshot.name)} of {source.name}",
            remedy=f"register the repository of {source.name} there, read-only (`shardlift docs snapshots`)",
        )
    return min(holders)


async def _ordered(
    engine: Engine, lease: Lease, order: RestoreOrder, plan: RestorePlan, target: Cluster
) -> RestorePlan:
    """Give the order, and return the plan that the engine follows."""
    lease.check()
    try:
        await engine.restores.begin(order)
    except EngineError as error:
        if error.status == HTTPStatus.FORBIDDEN:
            role = command("shardlift cluster role {} --upgrade", target.engine)
            remedy = f"give the login of {target.name} the roles that `{role}` prints"
            raise RefusedError(f"{target.name} refuses the restore: {error.message}", remedy=remedy) from None
        # The names were free. If they come from the snapshot now, only the answer was lost.
        restored = {one.index for one in (await engine.restores.seen()).restored if one.snapshot == order.snapshot}
        if restored.issuperset(plan.indices.values()):
            return plan
        if error.status != HTTPStatus.BAD_REQUEST:
            error.remedy = f"it may still begin: see `{command('shardlift snapshot list {}', target.name)}`"
            raise
        if order.aliases and "alias" in error.message:  # one has the name of an index
            return await _ordered(engine, lease, replace(order, aliases=False), replace(plan, aliases=False), target)
        raise RefusedError(
            f"{target.name} refuses the restore: {error.message}", remedy="nothing has changed; leave out what it names"
        ) from None
    return plan


def _by_snapshot(restored: Iterable[IndexRestore]) -> tuple[Standing, ...]:
    groups: dict[str, list[IndexRestore]] = {}
    for one in restored:
        groups.setdefault(one.snapshot, []).append(one)
    return tuple(sorted((Standing(name, tuple(indices)) for name, indices in groups.items()), key=_urgency))


def _urgency(one: Standing) -> tuple[bool, int]:
    return one.status is RestoreStatus.SUCCESS, -max(index.started_at_ms for index in one.indices)
