"""The positions of the tasks that wait for a free slot in their project."""

from dataclasses import dataclass, replace

from shardlift.messages.formatting import pluralize
from shardlift.model import Task, TaskStatus, Wait, WaitKind
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


@dataclass(frozen=True)
class TaskQueue:
    _store: Store
    _clock: Clock
    _project_max: int

    async def add_queue_positions(self, tasks: tuple[Task, ...]) -> tuple[Task, ...]:
        """Return the tasks with the queue position set on those that are queued."""
        projects = {task.project_id for task in tasks if task.status is TaskStatus.RUNNING and task.at_rest}
        positions = await self._store.load_queue_positions(projects, self._clock.now()) if projects else {}
        return tuple(self._set_queue_position(task, positions.get(task.id, 0) - self._project_max) for task in tasks)

    def _set_queue_position(self, task: Task, position: int) -> Task:
        if position < 1 or task.status is not TaskStatus.RUNNING:
            return task
        reason = (
            f"its turn: {position} task{'s' * (position > 1)} ahead in the queue, because at most "
            f"{pluralize(self._project_max, 'task')} per project can run at a time; abort or pause another task, "
            "or increase SHARDLIFT_PROJECT_CLUSTERS_MAX"
        )
        return replace(task, queue_position=position, between_nodes=Wait(WaitKind.QUEUE, reason))
