"""Tests for restoring a backup into another state directory and resuming its tasks."""

import gzip
from copy import deepcopy
from io import BytesIO
from pathlib import Path
from typing import IO

import pytest

from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep, Task, TaskStatus
from shardlift.service.home.backups import RestoredBackup, create_backup, restore_backup
from tests.support.clusters.worlds import Crash, SimulationLab, trigger_once
from tests.support.databases.postgresql import get_test_database_url

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


def restored_into(lab: SimulationLab, file: IO[bytes], state_dir: Path) -> RestoredBackup:
    with file:
        return restore_backup(
            lab.service.settings.model_copy(
                update={"home": state_dir, "database_url": get_test_database_url(state_dir)}
            ),
            file,
        )


@pytest.mark.databases
async def test_restored_tasks_stay_paused_until_resumed(lab: SimulationLab, fast_home: Path, wording) -> None:
    task = await lab.submit_upgrade()
    assert restored_into(lab, create_backup(lab.service.settings)[0], fast_home / "new").paused == (task.id,)
    async with lab.use_state_dir(fast_home / "new") as restored_lab:
        assert await restored_lab.service.leases.list_claimable() == ()
        restored = await restored_lab.reload_task(task)
        assert restored.paused
        assert restored.blocked_by == wording
        await restored_lab.service.resume(task.id)
        assert await restored_lab.service.leases.list_claimable() == (lab.cluster.id,)


async def back_up_during_upgrade(lab: SimulationLab, task: Task, *, dies: bool) -> bytes:
    """Return a backup taken in the middle of the upgrade. If `dies` is set, crash right after the backup."""
    files: list[bytes] = []

    def take_backup() -> None:
        with create_backup(lab.service.settings)[0] as file:
            files.append(file.read())
        if dies:
            raise Crash

    try:
        await lab.finish_upgrade(task, trigger_once(StepEvent("begun", task.total[1], SubStep.NODE_START), take_backup))
    except Crash:
        assert dies
    return files[0]


async def test_task_resumes_from_backup_taken_during_node_upgrade(lab: SimulationLab, fast_home: Path) -> None:
    task = await lab.submit_upgrade()
    file = await back_up_during_upgrade(lab, task, dies=True)
    packed = BytesIO(gzip.compress(file))  # backups are usually sent and stored compressed
    assert restored_into(lab, packed, fast_home / "new").paused == (task.id,)
    async with lab.use_state_dir(fast_home / "new") as restored_lab:
        await restored_lab.service.resume(task.id)
        await restored_lab.finish_upgrade(task)


async def test_restoring_outdated_backup_does_not_damage_cluster(lab: SimulationLab, fast_home: Path) -> None:
    """After the backup, the upgrade finishes and an operator changes a setting that the upgrade used."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    file = await back_up_during_upgrade(lab, task, dies=False)
    lab.world.persistent["cluster.routing.rebalance.enable"] = "replicas"
    settings, effects = deepcopy(lab.settings), list(lab.world.effects)
    for decision, end in (("abort", TaskStatus.PARTIAL_FAILED), ("resume", TaskStatus.SUCCESS)):
        restored_into(lab, BytesIO(file), fast_home / decision)
        async with lab.use_state_dir(fast_home / decision) as restored_lab:
            assert await restored_lab.service.leases.list_claimable() == ()
            assert (lab.settings, lab.world.effects) == (settings, effects), "nothing changes until an operator decides"
            await getattr(restored_lab.service, decision)(task.id)
            ended = await restored_lab.run_tasks()
        assert ended.status is end, ended.fail_message
        assert lab.settings == settings
        assert lab.world.count_lost_writes() == {}
        assert lab.get_versions() == {"3.4.0"}
        assert all(node.up for node in lab.world.nodes.values())


def test_restore_rejects_large_invalid_file_early(fast_home: Path, wording) -> None:
    class CountingStream(BytesIO):
        count = 0

        def read(self, size: int | None = -1) -> bytes:
            data = super().read(size)
            self.count += len(data)
            return data

    zeros = CountingStream(bytes(2**20))
    with pytest.raises(UsageError) as raised:
        restore_backup(Settings(home=fast_home / "new"), zeros)
    assert raised.value.remedy == wording
    assert zeros.count < 2**16
