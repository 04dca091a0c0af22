"""Tests that the tasks of an earlier release no longer say that their snapshots exist."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from tests.support.databases.old_state_dirs import move_to_test_database, unpack_state_dir

pytestmark = [pytest.mark.slow, pytest.mark.databases]
STAGE = {"name": "Snapshot", "text": "before-1 is complete, in repository shardlift", "result": "passed"}


@pytest.mark.parametrize("change", ["snapshot_stages = ?", "plan = json_set(plan, '$.stages', json(?))"], ids=str)
async def test_stored_snapshot_stage_is_in_the_past_tense(fast_home: Path, change: str) -> None:
    unpack_state_dir("fe41c21f", fast_home)
    with closing(sqlite3.connect(fast_home / "shardlift.db")) as database, database:
        database.execute(f"UPDATE task SET {change}", (json.dumps([STAGE]),))
    async with open_home_service(Settings(home=fast_home, database_url=move_to_test_database(fast_home))) as service:
        (task,) = (await service.list_tasks((await service.load_cluster("secret-commands")).id)).items
    assert "before-1 was taken, in repository shardlift" in [stage.text for stage in task.stages]
