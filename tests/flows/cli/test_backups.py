"""Tests for restoring a backup into another state directory and resuming its tasks."""

from __future__ import annotations

import gzip
from copy import deepcopy
from io import BytesIO
from pathlib import Path
from typing import IO

import pytest

from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.executor import Event
from shardlift.model import Strategy, SubStep, Task, TaskStatus
from shardlift.service.home.backups import Restored, back_up, restore
from tests.support.clusters.worlds import Crash, Lab, once
from tests.support.databases.postgresql import url_of

VIRTUAL_TIME = True


def restored_into(lab: Lab, file: IO[bytes], home: Path) -> Restored:
    with file:
        return restore(lab.service.settings.model_copy(update={"home": home, "database_url": url_of(home)}), file)


@pytest.mark.databases
async def test_the_tasks_of_a_backup_wait_for_a_person(lab: Lab, fast_home: Path) -> None:
    task = await lab.submit()
    assert restored_into(lab, back_up(lab.service.settings)[0], fast_home / "new").paused == (task.id,)
    async with lab.on_home(fast_home / "new") as later:
        assert await later.service.leases.claimable() == ()
        assert "it was restored from a backup" in ((await later.task(task)).blocked_by or "")
        await later.service.resume(task.id)
        assert await later.service.leases.claimable() == (lab.cluster.id,)


async def backed_up(lab: Lab, task: Task, *, dies: bool) -> bytes:
    """Return a backup taken in the middle of the upgrade. If `dies` is set, crash right after the backup."""
    files: list[bytes] = []

    def act() -> None:
        with back_up(lab.service.settings)[0] as file:
            files.append(file.read())
        if dies:
            raise Crash

    try:
        await lab.finish(task, once(Event("begun", task.total[1], SubStep.NODE_START), act))
    except Crash:
        assert dies
    return files[0]


async def test_a_backup_from_the_middle_of_a_node_continues_there(lab: Lab, fast_home: Path) -> None:
    task = await lab.submit()
    file = await backed_up(lab, task, dies=True)
    packed = BytesIO(gzip.compress(file))  # backups are usually sent and stored compressed
    assert restored_into(lab, packed, fast_home / "new").paused == (task.id,)
    async with lab.on_home(fast_home / "new") as later:
        await later.service.resume(task.id)
        await later.finish(task)


async def test_a_backup_that_is_older_than_the_cluster_does_no_harm(lab: Lab, fast_home: Path) -> None:
    """After the backup, the upgrade finishes and an operator changes a setting that the upgrade used."""
    task = await lab.submit(Strategy.IN_PLACE)
    file = await backed_up(lab, task, dies=False)
    lab.world.persistent["cluster.routing.rebalance.enable"] = "replicas"
    settings, effects = deepcopy(lab.settings), list(lab.world.effects)
    for decision, end in (("abort", TaskStatus.PARTIAL_FAILED), ("resume", TaskStatus.SUCCESS)):
        restored_into(lab, BytesIO(file), fast_home / decision)
        async with lab.on_home(fast_home / decision) as later:
            assert await later.service.leases.claimable() == ()
            assert (lab.settings, lab.world.effects) == (settings, effects), "until someone decides"
            await getattr(later.service, decision)(task.id)
            ended = await later.drive()
        assert ended.status is end, ended.fail_message
        assert lab.settings == settings
        assert lab.world.lost() == {}
        assert lab.versions() == {"3.4.0"}
        assert all(node.up for node in lab.world.nodes.values())


def test_a_large_file_of_zeros_is_refused_at_its_beginning(fast_home: Path) -> None:
    class Counted(BytesIO):
        count = 0

        def read(self, size: int | None = -1) -> bytes:
            found = super().read(size)
            self.count += len(found)
            return found

    zeros = Counted(bytes(2**20))
    with pytest.raises(UsageError, match="not a complete Shardlift backup"):
        restore(Settings(home=fast_home / "new"), zeros)
    assert zeros.count < 2**16
