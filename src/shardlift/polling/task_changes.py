"""Subscriptions to the changes of a task or of a cluster's tasks.

All clients share one query to detect a change and one to load it, so more clients add no database load.
"""

import asyncio
from collections.abc import Awaitable, Callable

from shardlift.cache import Cache
from shardlift.errors import NotFoundError
from shardlift.model import Cluster, Task
from shardlift.polling.database_changes import DatabaseWatcher
from shardlift.store.changes import Revisions, Subscription
from shardlift.store.database import Database
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

TaskRevisions = tuple[tuple[str, int], ...]
"""(id, revision) of a cluster's newest tasks, oldest first."""

_MAX_CACHED_STEPS = 20_000
_MAX_CACHED_CLUSTERS = 100


class TaskChangeFeed:
    """A feed that waits for task changes and loads the changed records.

    `with_turns` is a callback that adds the queue position to a task. The waiting methods raise SignedOutError as soon
    as the client's `token` becomes invalid.
    """

    def __init__(
        self, database: Database, store: Store, clock: Clock, with_turns: Callable[[Task], Awaitable[Task]]
    ) -> None:
        self._store = store
        self._add_queue_position = with_turns
        self._watcher = DatabaseWatcher(database, clock)
        # Serialize reads, so that all clients together use only one pooled connection.
        self._read_lock = asyncio.Lock()
        self._tasks: Cache[str, Task] = Cache(_MAX_CACHED_STEPS)
        self._clusters: Cache[str, tuple[TaskRevisions, Cluster]] = Cache(_MAX_CACHED_CLUSTERS)

    async def wait_for_task_change(self, task_id: str, revision: int, timeout_s: float, token: str = "") -> Task | None:
        """Return the task once its revision exceeds `revision`, or None after `timeout_s`.

        Raises NotFoundError if the task was deleted.
        """
        now: int | None = None

        def has_changed(revisions: Revisions) -> bool:
            nonlocal now
            now = revisions.revisions.get(task_id)
            return now is None or now > revision

        await self._watcher.wait_until(has_changed, Subscription(task=task_id, token=token), timeout_s)
        if now is None:
            raise NotFoundError(f"task {task_id} and its cluster no longer exist", field="task", value=task_id)
        return await self.load_task(task_id, now) if now > revision else None

    async def wait_for_cluster_tasks(
        self, cluster_id: str, known_revisions: TaskRevisions | None, timeout_s: float, token: str = ""
    ) -> TaskRevisions:
        """Wait for a cluster's latest tasks to change, and return their revisions.

        `known_revisions` holds the revisions that the caller already knows. If it is None, the method returns
        immediately. After `timeout_s` seconds, the unchanged revisions are returned. Raises NotFoundError if the
        cluster was deleted.
        """
        revisions: TaskRevisions | None = None

        def has_changed(now: Revisions) -> bool:
            nonlocal revisions
            revisions = tuple(now.latest_tasks[cluster_id]) if cluster_id in now.latest_tasks else None
            return revisions is None or revisions != known_revisions

        await self._watcher.wait_until(has_changed, Subscription(cluster=cluster_id, token=token), timeout_s)
        if revisions is None:
            raise NotFoundError(f"cluster {cluster_id} no longer exists", field="cluster", value=cluster_id)
        return revisions

    async def load_task(self, task_id: str, revision: int) -> Task:
        """Return the task at the given revision or later. Raises NotFoundError if it was deleted."""
        async with self._read_lock:
            cached = self._tasks.get(task_id)
            if cached is not None and cached.revision >= revision:
                return cached
            task = await self._add_queue_position(await self._store.load_task(task_id))
            self._tasks.put(task_id, task, 1 + len(task.steps))
            return task

    async def load_cluster(self, cluster_id: str, tasks: TaskRevisions) -> Cluster:
        """Return a cluster record that is at least as recent as the given task revisions.

        Raises NotFoundError if the cluster was deleted.
        """
        async with self._read_lock:
            cached = self._clusters.get(cluster_id)
            if cached is None or cached[0] != tasks:
                cached = tasks, await self._store.load_cluster(cluster_id)
                self._clusters.put(cluster_id, cached)
            return cached[1]
