"""Tests that a task reports every node that it has stopped.

After Ctrl-C, a command keeps running only to restart those nodes.
"""

from pathlib import Path

import pytest

from shardlift.model import Policy, Strategy, Task, TaskStatus
from shardlift.summary.phase import Absence, get_absent_nodes
from tests.support.clusters.worlds import Crash, SimulationLab, open_lab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


async def list_misreported_effects(lab: SimulationLab, task: Task) -> list[tuple[str, ...]]:
    """Crash the task after each host change, and return the points at which a stopped node is not reported."""
    visited, misreported = [], []

    def crash_once(*point: str) -> None:
        if point[0] == "after" and point[1].startswith("host.") and point not in visited:
            visited.append(point)
            raise Crash

    lab.fault = crash_once
    while task.status is TaskStatus.RUNNING:
        try:
            task = await lab.run_tasks()
        except Crash:
            reported = get_absent_nodes(task := await lab.reload_task(task))
            stopped = [name for name, node in lab.world.nodes.items() if node.pid is None]
            if any(reported.get(name) is not Absence.STOPPED for name in stopped):
                misreported.append(visited[-1])
    assert (task.status, bool(visited)) == (TaskStatus.SUCCESS, True)
    return misreported


async def test_rolling_upgrade_reports_each_stopped_node(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        assert await list_misreported_effects(lab, await lab.submit_upgrade(Strategy.IN_PLACE)) == []


async def test_full_cluster_restart_and_rollback_report_each_stopped_node(fast_home: Path) -> None:
    async with open_lab(fast_home, nodes=2, data_only=1) as lab:
        upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True))
        assert await list_misreported_effects(lab, upgrade) == []
        rollback = await lab.service.rollbacks.rollback(await lab.reload_task(upgrade))
        assert await list_misreported_effects(lab, rollback) == []
