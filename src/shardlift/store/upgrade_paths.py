"""Upgrade paths in the database. One transaction writes a hop and its task, so no hop starts twice after a crash."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

from sqlalchemy import Row, Select, insert, or_, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError
from shardlift.model import Hop, Task, TaskStatus, UpgradePath, UpgradePathStatus, Wait, WaitKind
from shardlift.store.codec import from_row, policy_from, policy_to_json, to_row, wait_from, wait_to_text
from shardlift.store.database import Database
from shardlift.store.store import busy, insert_task, require_available_in
from shardlift.store.tables import cluster, in_site, route, route_hop, task
from shardlift.text.printed import command

_MOST = 1000
_OPTIONS = ("reindex", "snapshot", "batch_size")  # tasks do not have them
# The `look_at` of a path that waits for another one. So an older release, which knows no `after`, never begins it.
_NEVER = datetime(9000, 1, 1, tzinfo=UTC)
_RUNS = route.c.status == str(UpgradePathStatus.RUNNING)


@dataclass(frozen=True, slots=True)
class UpgradePathDue:
    """A RUNNING upgrade path. `status`, `aborting` and `fail_message` are those of its newest task."""

    upgrade_path: UpgradePath
    status: TaskStatus | None
    aborting: bool
    fail_message: str | None


class UpgradePathStore:
    """Read and write upgrade paths."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, *paths: UpgradePath, first: Task | None = None) -> None:
        """Write all these upgrade paths or none, and the task of a first hop.

        Raises BusyError while another task or path runs.
        """
        try:
            async with self._database.write() as connection:
                if first is not None:
                    await insert_task(connection, first)
                for one in paths:
                    await _insert(connection, one)
        except IntegrityError as error:
            new = paths[0]  # of several, a person has just seen that none is busy
            if "route" in str(error.orig).partition("\n")[0]:
                raise BusyError(
                    "the cluster is on an upgrade path already",
                    field="cluster",
                    value=new.cluster_id,
                    remedy=f"`{command('shardlift route show {}', new.cluster_id)}` shows it; wait for its end, "
                    "or abort it",
                ) from None
            raise busy(new.cluster_id) from None

    async def allow_rebuilds(self, path: UpgradePath) -> None:
        """Let the path rebuild indices from now on, and try its next hop at once."""
        values = {"policy": _policy(replace(path, reindex=True)), "look_at": None}
        async with self._database.write() as connection:
            await connection.execute(update(route).where(route.c.id == path.id, route.c.after.is_(None)).values(values))

    async def follow(self, route_id: str, after: str | None) -> None:
        """Let the path wait for another one than before. None: its turn has come."""
        async with self._database.write() as connection:
            await connection.execute(
                update(route).where(route.c.id == route_id).values(after=after, waiting_for=None, look_at=None)
            )

    async def get(self, route_id: str) -> UpgradePath | None:
        found = await self._selected(select(route).where(route.c.id == route_id))
        return found[0] if found else None

    async def running(self) -> tuple[UpgradePath, ...]:
        """Return the RUNNING upgrade paths of all clusters."""
        return await self._selected(select(route).where(_RUNS))

    async def _selected(self, query: Select[Any]) -> tuple[UpgradePath, ...]:
        async with self._database.read() as connection:
            return await _with_hops(connection, (await connection.execute(query)).all())

    async def go_on(self, route_id: str, position: int, next_task: Task) -> None:
        """Start the hop at `position`. Raises BusyError if it has started, if the path has ended, or if a task runs."""
        running = (
            select(route.c.id).where(route.c.id == route_id, route.c.status == str(UpgradePathStatus.RUNNING)).exists()
        )
        try:
            async with self._database.write() as connection:
                await insert_task(connection, next_task)
                done = await connection.execute(
                    update(route_hop)
                    .where(
                        route_hop.c.route_id == route_id,
                        route_hop.c.position == position,
                        route_hop.c.task_id.is_(None),
                        running,
                    )
                    .values(task_id=next_task.id)
                )
                if done.rowcount != 1:
                    raise BusyError(
                        "this hop has already started, or its upgrade path has ended"
                    )  # rolls the task back
                await connection.execute(
                    update(route).where(route.c.id == route_id).values(waiting_for=None, look_at=None)
                )
        except IntegrityError:
            raise busy(next_task.cluster_id) from None

    async def due(self, now: datetime, site: str | None = None) -> tuple[UpgradePathDue, ...]:
        """Return the RUNNING upgrade paths whose `look_at` has passed, or whose path before has ended.

        The one that has waited longest comes first. `site`: only those of its clusters.
        """
        other = route.alias()
        running = select(other.c.id).where(other.c.status == str(UpgradePathStatus.RUNNING))
        its_turn = route.c.after.is_not(None) & route.c.after.not_in(running)
        wanted = or_(route.c.look_at.is_(None), route.c.look_at <= now, its_turn)
        query = (
            select(route)
            .join(cluster)
            .where(route.c.status == str(UpgradePathStatus.RUNNING), wanted, in_site(site))
            .order_by(route.c.look_at, route.c.sequence)
            .limit(_MOST)
        )
        async with self._database.read() as connection:
            routes = await _with_hops(connection, (await connection.execute(query)).all())
            ids = [one.task_id for one in routes if one.task_id is not None]
            ended = select(task.c.id, task.c.status, task.c.aborting, task.c.fail_message).where(task.c.id.in_(ids))
            tasks = {row.id: row for row in await connection.execute(ended)}
        return tuple(_due(one, tasks.get(one.task_id)) for one in routes)

    async def ended(self, ids: Iterable[str]) -> tuple[str, ...]:
        """Return those that run no more."""
        wanted = tuple(ids)
        if not wanted:
            return ()
        query = select(route.c.id).where(route.c.id.in_(wanted), route.c.status != str(UpgradePathStatus.RUNNING))
        async with self._database.read() as connection:
            return tuple((await connection.execute(query)).scalars())

    async def of_cluster(self, cluster_id: str, limit: int = 100) -> tuple[UpgradePath, ...]:
        """Return the cluster's latest upgrade paths, newest first."""
        query = select(route).where(route.c.cluster_id == cluster_id).order_by(route.c.sequence.desc()).limit(limit)
        return await self._selected(query)

    async def wait(self, route_id: str, waits: Wait | None, look_at: datetime | None) -> None:
        """Record why a RUNNING upgrade path waits, and when we check it again."""
        look_at = _NEVER if waits is not None and waits.kind is WaitKind.QUEUE else look_at
        async with self._database.write() as connection:
            await connection.execute(
                update(route)
                .where(route.c.id == route_id, route.c.status == str(UpgradePathStatus.RUNNING))
                .values(waiting_for=wait_to_text(waits), look_at=look_at)
            )

    async def end(self, route_id: str, status: UpgradePathStatus, at: datetime) -> bool:
        """End the upgrade path. Returns False if it had already ended."""
        async with self._database.write() as connection:
            done = await connection.execute(
                update(route)
                .where(route.c.id == route_id, route.c.status == str(UpgradePathStatus.RUNNING))
                .values(status=str(status), ended_at=at, waiting_for=None, look_at=None)
            )
            return done.rowcount == 1


async def _insert(connection: AsyncConnection, new: UpgradePath) -> None:
    await require_available_in(connection, new.cluster_id)
    values = to_row(route, new, policy=_policy(new), waiting_for=wait_to_text(new.waits))
    await connection.execute(insert(route).values(values | ({"look_at": _NEVER} if new.after else {})))
    rows = [
        {"route_id": new.id, "position": at, "image_id": hop.image_id, "task_id": hop.task_id}
        for at, hop in enumerate(new.hops)
    ]
    await connection.execute(insert(route_hop), rows)


def _policy(path: UpgradePath) -> dict[str, object]:
    return policy_to_json(path.policy) | {name: getattr(path, name) for name in _OPTIONS}


def _due(one: UpgradePath, row: Any) -> UpgradePathDue:
    if row is None:
        return UpgradePathDue(one, None, aborting=False, fail_message=None)
    return UpgradePathDue(one, TaskStatus(row.status), row.aborting, row.fail_message)


async def _with_hops(connection: AsyncConnection, rows: Sequence[Row[Any]]) -> tuple[UpgradePath, ...]:
    hops: dict[str, list[Hop]] = defaultdict(list)
    query = (
        select(route_hop)
        .where(route_hop.c.route_id.in_([row.id for row in rows]))
        .order_by(route_hop.c.route_id, route_hop.c.position)
    )
    for row in await connection.execute(query):
        hops[row.route_id].append(Hop(row.image_id, row.task_id))
    return tuple(
        from_row(
            UpgradePath,
            row,
            hops=tuple(hops[row.id]),
            policy=policy_from(row.policy),
            look_at=None if row.after else row.look_at,
            waits=wait_from(row.waiting_for, None if row.after else row.look_at),
            **{name: row.policy[name] for name in _OPTIONS if name in row.policy},
        )
        for row in rows
    )
