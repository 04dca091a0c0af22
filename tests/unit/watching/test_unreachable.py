"""Tests for how long a process waits for an unreachable cluster, given that its own network may be at fault."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from shardlift.config.settings import Settings
from shardlift.errors import DriverError
from shardlift.model import SSH
from shardlift.server.backends import open_backend
from shardlift.work.unreachable import UnreachableClusters
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task
from trials.time import VirtualClock

VIRTUAL_TIME = True


async def test_a_process_that_reaches_no_cluster_fails_no_task_for_an_hour() -> None:
    clock, (one, two) = VirtualClock(), (make_task(CLUSTER, NEW) for _ in range(2))
    reach = UnreachableClusters(clock)
    for _ in range(59):
        assert reach.try_later(one, stopped=False)
        assert reach.try_later(two, stopped=False)
        await clock.sleep(60)
    reach.heard("three")
    assert not reach.try_later(one, stopped=False), "it reaches others, so this cluster is away"
    assert reach.try_later(one, stopped=False), "a retry begins anew"


async def test_the_time_begins_anew_if_another_process_has_continued_meanwhile() -> None:
    clock, task = VirtualClock(), make_task(CLUSTER, NEW)
    reach = UnreachableClusters(clock)
    assert reach.try_later(task, stopped=False)
    await clock.sleep(300)
    assert reach.try_later(replace(task, bytes_moved_at=datetime.now(UTC)), stopped=False)


async def test_the_task_fails_only_after_an_attempt_that_began_after_the_deadline() -> None:
    clock, task = VirtualClock(), make_task(CLUSTER, NEW)
    reach = UnreachableClusters(clock)
    assert reach.try_later(task, stopped=False)
    await clock.sleep(300)
    assert reach.try_later(task, stopped=False), "the process may have been suspended during this attempt"
    assert not reach.try_later(task, stopped=False)


def test_a_server_of_another_site_names_the_right_one(tmp_path: Path) -> None:
    settings = Settings(home=tmp_path, site="rome", database_url="postgresql://db.example.com/shardlift")
    with pytest.raises(DriverError, match="does not manage cluster books") as refused:
        open_backend(settings, in_memory=True).hosts(replace(CLUSTER, name="books", driver=SSH, site="berlin"))
    assert "SHARDLIFT_SITE is 'berlin'" in str(refused.value.remedy)
