"""Following a task, or a cluster's tasks, change by change.

All clients share one query that finds a change, and one that reads it. So more clients cost the database nothing more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from shardlift.errors import NotFoundError
from shardlift.model import Cluster, Task
from shardlift.store.changes import Revisions, Wanted
from shardlift.store.database import Database
from shardlift.store.store import Store
from shardlift.system.cache import Cache
from shardlift.system.clock import Clock
from shardlift.watching.database_changes import Watch

Tasks = tuple[tuple[str, int], ...]
"""(id, revision) of a cluster's newest tasks, oldest first."""

_STEPS_KEPT = 20_000
_CLUSTERS_KEPT = 100


class Follower:
    """Waits for changes, and reads what has changed. `with_turns` adds a task's place in the queue.

    Every wait raises SignedOutError as soon as its `token` no longer counts.
    """

    def __init__(
        self, database: Database, store: Store, clock: Clock, with_turns: Callable[[Task], Awaitable[Task]]
    ) -> None:
        self._store = store
        self._with_turns = with_turns
        self._watch = Watch(database, clock)
        # One reading at a time, so that all clients together take one connection of the pool and never all.
        self._reading = asyncio.Lock()
        self._tasks: Cache[str, Task] = Cache(_STEPS_KEPT)
        self._clusters: Cache[str, tuple[Tasks, Cluster]] = Cache(_CLUSTERS_KEPT)

    async def past(self, task_id: str, revision: int, timeout_s: float, token: str = "") -> Task | None:
        """Return the task once its revision is above this one, or None after `timeout_s`.

        Raises NotFoundError when the task is gone.
        """
        now: int | None = None

        def news(seen: Revisions) -> bool:
            nonlocal now
            now = seen.revisions.get(task_id)
            return now is None or now > revision

        await self._watch.until(news, Wanted(task=task_id, token=token), timeout_s)
        if now is None:
            raise NotFoundError(f"task {task_id} and its cluster no longer exist", field="task", value=task_id)
        return await self.task_at(task_id, now) if now > revision else None

    async def tasks_of(self, cluster_id: str, seen: Tasks | None, timeout_s: float, token: str = "") -> Tasks:
        """Return the cluster's newest tasks at once, or when they are no longer `seen`, or after `timeout_s`.

        Raises NotFoundError when the cluster is gone.
        """
        found: Tasks | None = None

        def news(now: Revisions) -> bool:
            nonlocal found
            found = tuple(now.newest[cluster_id]) if cluster_id in now.newest else None
            return found is None or found != seen

        await self._watch.until(news, Wanted(cluster=cluster_id, token=token), timeout_s)
        if found is None:
            raise NotFoundError(f"cluster {cluster_id} no longer exists", field="cluster", value=cluster_id)
        return found

    async def task_at(self, task_id: str, revision: int) -> Task:
        """Return the task at this revision or a later one. Raises NotFoundError when it is gone."""
        async with self._reading:
            known = self._tasks.get(task_id)
            if known is not None and known.revision >= revision:
                return known
            task = await self._with_turns(await self._store.task(task_id))
            self._tasks.put(task_id, task, 1 + len(task.steps))
            return task

    async def cluster_at(self, cluster_id: str, tasks: Tasks) -> Cluster:
        """Return the cluster as it is with these newest tasks, or later. Raises NotFoundError when it is gone."""
        async with self._reading:
            known = self._clusters.get(cluster_id)
            if known is None or known[0] != tasks:
                known = tasks, await self._store.cluster(cluster_id)
                self._clusters.put(cluster_id, known)
            return known[1]
