"""The controls and approvals that release fe41c21f has stored mean what its operators were told."""

import sqlite3
from contextlib import closing

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from tests.support.databases.old_state_dirs import unpack_state_dir

pytestmark = pytest.mark.slow


def unpack_and_update(home, cluster: str, values: str) -> None:
    """Unpack the recorded state directory, and change the cluster's task as a command of that release would."""
    unpack_state_dir("fe41c21f", home)
    with closing(sqlite3.connect(home / "shardlift.db")) as connection, connection:
        statement = f"UPDATE task SET {values} WHERE cluster_id = (SELECT id FROM cluster WHERE name = ?)"
        assert connection.execute(statement, [cluster]).rowcount == 1


async def load_task(home, cluster: str):
    async with open_home_service(Settings(home=home), role="serve") as service:
        return await service.resolve_task(cluster)


@pytest.mark.parametrize(
    "values",
    [
        pytest.param("approval_pending = 1", id="refused"),
        pytest.param("approval_pending = 1, status = 'RUNNING', execute_times = 2", id="refused and retried"),
    ],
)
async def test_refused_approval_approves_nothing(fast_home, values: str) -> None:
    unpack_and_update(fast_home, "held-canary", values)
    task = await load_task(fast_home, "held-canary")
    assert (task.approved, task.approval_pending) == (False, False)


async def test_abort_still_cancels_a_pending_approval(fast_home) -> None:
    unpack_and_update(fast_home, "pending-approval", "aborting = 1")
    assert not (await load_task(fast_home, "pending-approval")).approval_pending


async def test_pause_of_the_last_node_holds_the_next_hop(fast_home) -> None:
    unpack_and_update(fast_home, "changed-window", "paused = 1")
    async with open_home_service(Settings(home=fast_home), role="serve") as service:
        assert (await service.upgrade_paths.load_latest(await service.load_cluster("changed-window"))).paused
