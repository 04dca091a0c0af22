"""Tests that a running process keeps working after a newer release adds columns to the database."""

import pytest
from sqlalchemy import text

from shardlift.model import StepStatus, SubStep
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True
pytestmark = pytest.mark.databases


async def test_older_process_tolerates_added_columns(lab: SimulationLab) -> None:
    """Repeat the same queries after adding columns: PostgreSQL rejects a prepared statement whose columns changed."""
    task = await lab.submit_upgrade()
    for order in (SubStep.SAFETY_CHECK, SubStep.MASTER_HANDOVER, SubStep.TRAFFIC_REMOVAL):
        await lab.crash_at_event("journaled", task.plan.nodes[0].name, order)
        assert (await lab.reload_task(task)).steps[order].status is StepStatus.SUCCESS
        assert (await lab.service.load_cluster(lab.cluster.id)).nodes == lab.cluster.nodes
        async with lab.service.store.database.write() as connection:
            for table in ("cluster", "node", "task", "step"):
                await connection.execute(text(f"ALTER TABLE {table} ADD later_{order} text DEFAULT '' NOT NULL"))
