"""Tests that the tasks of earlier releases keep their history."""

from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import StepStatus, Task, TaskStatus
from shardlift.model.task_event import EventKind, TaskEvent
from shardlift.store.task_events import load_history
from tests.support.databases.old_state_dirs import STATE_DIR_ARCHIVES, move_to_test_database, unpack_state_dir

pytestmark = [pytest.mark.slow, pytest.mark.databases(commit="fe41c21f")]
ENDS = {EventKind.SUCCEEDED, EventKind.STOPPED, EventKind.REJECTED}


def assert_events_match_journal(task: Task, events: list[TaskEvent]) -> None:
    assert [event.at for event in events] == sorted(event.at for event in events)
    assert {event.node for event in events if event.kind is EventKind.NODE_STARTED} >= {*task.current, *task.completed}
    assert {event.node for event in events if event.kind is EventKind.NODE_DONE} >= set(task.completed)
    ends = [(event.at, event.kind is EventKind.SUCCEEDED) for event in events if event.kind in ENDS]
    assert ends == [(task.ended_at, task.status is TaskStatus.SUCCESS)] * (task.ended_at is not None)
    failed = {(row.node, row.order) for row in task.steps if row.status is StepStatus.FAILED and not task.rejected}
    assert {(event.interruption.node, event.interruption.order) for event in events if event.interruption} >= failed


@pytest.mark.parametrize("commit", STATE_DIR_ARCHIVES)
async def test_recorded_tasks_have_their_nodes_failures_and_ends(fast_home: Path, commit: str) -> None:
    unpack_state_dir(commit, fast_home)
    settings = Settings(home=fast_home, database_url=move_to_test_database(fast_home))
    async with open_home_service(settings) as service:
        clusters = (await service.list_clusters(None)).items
        tasks = [task for cluster in clusters for task in (await service.list_tasks(cluster.id)).items]
        assert tasks
        for task in tasks:
            history = await load_history(service.store.database, task)
            assert_events_match_journal(task, [event for event in history if isinstance(event, TaskEvent)])
