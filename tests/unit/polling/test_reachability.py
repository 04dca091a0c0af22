"""Tests for how long a process waits for an unreachable cluster, given that its own network may be at fault."""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.errors import DriverError
from shardlift.model import SSH
from shardlift.runner.reachability import UnreachableClusters
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True


async def test_tasks_are_retried_for_an_hour_if_no_cluster_is_reachable() -> None:
    clock, (one, two) = VirtualClock(), (make_task(CLUSTER, NEW) for _ in range(2))
    tracker = UnreachableClusters(clock)
    for _ in range(59):
        assert tracker.should_retry(one, stopped=False)
        assert tracker.should_retry(two, stopped=False)
        await clock.sleep(60)
    tracker.mark_reachable("three")
    assert not tracker.should_retry(one, stopped=False), "other clusters are reachable, so this one is down"
    assert tracker.should_retry(one, stopped=False), "a retry resets the timeout"


async def test_timeout_resets_if_another_process_made_progress() -> None:
    clock, task = VirtualClock(), make_task(CLUSTER, NEW)
    tracker = UnreachableClusters(clock)
    assert tracker.should_retry(task, stopped=False)
    await clock.sleep(300)
    assert tracker.should_retry(replace(task, bytes_moved_at=datetime.now(UTC)), stopped=False)


async def test_task_fails_only_after_attempt_started_past_deadline() -> None:
    clock, task = VirtualClock(), make_task(CLUSTER, NEW)
    tracker = UnreachableClusters(clock)
    assert tracker.should_retry(task, stopped=False)
    await clock.sleep(300)
    assert tracker.should_retry(task, stopped=False), "the process may have been suspended during this attempt"
    assert not tracker.should_retry(task, stopped=False)


def test_wrong_site_error_identifies_correct_site(tmp_path: Path, wording) -> None:
    settings = Settings(home=tmp_path, site="rome", database_url="postgresql://db.example.com/shardlift")
    with pytest.raises(DriverError, match="books") as refused:
        open_backend(settings, in_memory=True).get_cluster_driver(
            replace(CLUSTER, name="books", driver=SSH, site="berlin")
        )
    assert "'berlin'" in str(refused.value.remedy)
    assert refused.value.explanation == wording
