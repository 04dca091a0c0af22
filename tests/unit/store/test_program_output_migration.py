"""Tests that a program's output in the tasks of an earlier release becomes visible only to the owner."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import StepRow, SubStep, Task
from tests.support.databases.old_state_dirs import unpack_state_dir

pytestmark = pytest.mark.slow

SECRET = "battery-staple"
PRINTED = f"+ login {SECRET}; remedy: none"
QUOTING = f"it exited with code 1; its last output was: {PRINTED}"
RESULT = {"exit_code": 0, "output": PRINTED}
STEPS = {
    "failed command": (
        f"{QUOTING}; exit_code: 1; output: {PRINTED}; remedy: fix it",
        {"error": QUOTING, **RESULT, "remedy": "fix it"},
    ),
    "failed hook": (f"{QUOTING}; hook: command; remedy: fix it", {"error": QUOTING, "remedy": "fix it"}),
    "node did not rejoin": (
        f"it did not rejoin; output: {PRINTED}; remedy: fix it",
        {"error": "it did not rejoin", **RESULT, "remedy": "fix it"},
    ),
    "script": ("Your script succeeded.", {**RESULT, "output_lines": [PRINTED]}),
    "run and reboot": ("Your script ran.", {"run": RESULT, "reboot": {"exit_code": 0, "output": ""}}),
    "cleanup note": (QUOTING, {"notes": [QUOTING]}),
}
NODE, STEP = "data-001", SubStep.NODE_SHUTDOWN
OF_TASK = "(SELECT task.id FROM task JOIN cluster ON cluster.id = cluster_id WHERE name = 'secret-commands')"


def store_step(state_dir: Path, case: str) -> None:
    """Give the recorded task's failed sub-step this content, and quote the output wherever that release could."""
    unpack_state_dir("fe41c21f", state_dir)
    desc, evidence = STEPS[case]
    with closing(sqlite3.connect(state_dir / "shardlift.db")) as database, database:
        database.execute(
            f"UPDATE step SET desc = ?, evidence = ? WHERE task_id = {OF_TASK} AND status = 'FAILED'",
            (desc, json.dumps(evidence)),
        )
        database.execute(f"UPDATE task SET fail_message = ? WHERE id = {OF_TASK}", (f"{QUOTING}; it is running",))
        database.execute(f"UPDATE interruption SET reason = ? WHERE task_id = {OF_TASK}", (QUOTING,))
        database.execute("UPDATE setting_change SET note = ?", (QUOTING,))
        database.execute(
            "INSERT INTO notice SELECT id, 'failed-1', 'url', ?, created_at, 0, NULL FROM task",
            (json.dumps({"text": f"{QUOTING[:-4]} [...]"}),),
        )
        database.execute("UPDATE job SET error = ?", (json.dumps({"error": "failed", "message": QUOTING}),))


def read_database(state_dir: Path) -> bytes:
    files = (state_dir / "shardlift.db", state_dir / "shardlift.db-wal")
    return b"".join(file.read_bytes() for file in files if file.exists())


async def migrate(state_dir: Path, case: str) -> tuple[Task, StepRow, list[str]]:
    store_step(state_dir, case)
    async with open_home_service(Settings(home=state_dir)) as service:
        (task,) = (await service.list_tasks((await service.load_cluster("secret-commands")).id)).items
        return task, task.get_node_steps(NODE)[STEP], (await service.read_program_outputs(task))[NODE, STEP]


@pytest.mark.parametrize("case", STEPS)
async def test_output_is_left_only_to_the_owner(fast_home: Path, case: str) -> None:
    _, _, lines = await migrate(fast_home, case)
    assert lines == [PRINTED]
    assert SECRET.encode() not in read_database(fast_home)


async def test_text_after_the_output_is_kept(fast_home: Path) -> None:
    task, row, _ = await migrate(fast_home, "failed command")
    assert task.fail_message == "it exited with code 1; it is running"
    assert row.desc == "it exited with code 1; remedy: fix it"
