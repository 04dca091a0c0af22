"""Subscriptions to the changes of a task or of a cluster's tasks.

All clients share one query to detect a change and one to load it, so more clients add no database load.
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
    """Waits for task changes and loads the changed records. `with_turns` adds a task's queue position.

    Every wait raises SignedOutError as soon as its `token` becomes invalid.
    """

    def __init__(
        self, database: Database, store: Store, clock: Clock, with_turns: Callable[[Task], Awaitable[Task]]
    ) -> None:
        self._store = store
        self._with_turns = with_turns
        self._watch = Watch(database, clock)
        # Serialize reads, so that all clients together use only one pooled connection.
        self._reading = asyncio.Lock()
        self._tasks: Cache[str, Task] = Cache(_STEPS_KEPT)
        self._clusters: Cache[str, tuple[Tasks, Cluster]] = Cache(_CLUSTERS_KEPT)

    async def past(self, task_id: str, revision: int, timeout_s: float, token: str = "") -> Task | None:
        """Return the task once its revision exceeds `revision`, or None after `timeout_s`.

        Raises NotFoundError if the task was deleted.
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
        """Return the revisions of a cluster's latest tasks once they differ from `seen`, or after `timeout_s`.

        Returns immediately if `seen` is None. Raises NotFoundError if the cluster was deleted.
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
        """Return the task at the given revision or later. Raises NotFoundError if it was deleted."""
        async with self._reading:
            known = self._tasks.get(task_id)
            if known is not None and known.revision >= revision:
                return known
            task = await self._with_turns(await self._store.task(task_id))
            self._tasks.put(task_id, task, 1 + len(task.steps))
            return task

    async def cluster_at(self, cluster_id: str, tasks: Tasks) -> Cluster:
        """Return the cluster as of the given task revisions or later. Raises NotFoundError if it was deleted."""
        async with self._reading:
            known = self._clusters.get(cluster_id)
            if known is None or known[0] != tasks:
                known = tasks, await self._store.cluster(cluster_id)
                self._clusters.put(cluster_id, known)
            return known[1]
