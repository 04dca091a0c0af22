"""Tests that Shardlift raises the recovery rate limit while it evacuates idle nodes, and restores it afterward."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import PolicyChange
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.entities import MIB
from tests.support.clusters.worlds import Crash, SimulationLab, open_lab

VIRTUAL_TIME = True
DEFAULT_LIMIT = 40 * MIB


@asynccontextmanager
async def open_large_lab(
    state_dir: Path, *, replicas: int = 1, copy_mib: int = 4096, **settings: object
) -> AsyncIterator[SimulationLab]:
    """Yield a three-node cluster with two 4 GiB shard copies per node, so that an evacuation takes minutes."""
    async with open_lab(state_dir, indices=1, shards=3, replicas=replicas, **settings) as lab:
        for index in lab.world.indices.values():
            index.copy_bytes = copy_mib * MIB
        yield lab


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_large_lab(fast_home) as lab:
        yield lab


def record_limit_changes(lab: SimulationLab, before: Callable[[str], None] = lambda _value: None) -> list[str]:
    """Return a list that records each recovery rate limit that Shardlift sets.

    The `before` callback runs before each change, and may raise an error.
    """
    seen: list[str] = []

    def record_change(when: str, what: str, where: str) -> None:
        if what == "put_setting" and RECOVERY_LIMIT in where:
            if when == "before":
                before(where.split("=")[1])
            else:
                seen.append(where.split("=")[1])

    lab.fault = record_change
    return seen


@asynccontextmanager
async def run_in_background(
    lab: SimulationLab, work: Callable[[], Awaitable[None]], *, every_s: float = 0
) -> AsyncIterator[None]:
    """Run `work` in the background, either once or every `every_s` seconds."""

    async def repeat() -> None:
        while True:
            await work()
            if not every_s:
                return
            await lab.clock.sleep(every_s)

    running = asyncio.create_task(repeat())
    try:
        yield
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


def make_delayed_action(
    lab: SimulationLab, seconds: float, action: Callable[[], object]
) -> Callable[[], Awaitable[None]]:
    async def run_after_delay() -> None:
        await lab.clock.sleep(seconds)
        action()

    return run_after_delay


def make_limit_setter(lab: SimulationLab, value: str | None, layer: str = "persistent") -> Callable[[], None]:
    return lambda: lab.world.put_cluster_setting(layer, RECOVERY_LIMIT, value)


def get_raised_limits(task: Task) -> dict[str, int]:
    """Return the raised limit for each evacuated node, in MiB per second."""
    limits = {
        row.node: row.evidence.get("recovery_limit_raised_to_bytes_per_s") for row in task.steps if row.order == 0
    }
    return {name: size // MIB for name, size in limits.items() if isinstance(size, int)}


def make_load_setter(lab: SimulationLab, load: float | None, number: int = -1) -> Callable[[], None]:
    node = list(lab.world.nodes.values())[number]

    def set_load() -> None:
        node.load_1m = load

    return set_load


def load_undo_log_rows(lab: SimulationLab) -> list[tuple[str | None, str, int]]:
    """Read the recovery limit's undo log rows over a separate connection, as another process would."""
    with sqlite3.connect(lab.service.settings.database_path) as database:
        query = "SELECT before, ours, restored FROM setting_change WHERE key = ? ORDER BY id"
        return database.execute(query, (RECOVERY_LIMIT,)).fetchall()


@pytest.mark.slow
@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.SURGE])
async def test_raised_recovery_limit_speeds_up_evacuation(fast_home: Path, strategy: Strategy) -> None:
    took_s: dict[int, float] = {}
    for factor in (1, 4):
        state_dir = fast_home / str(factor)
        state_dir.mkdir()
        async with open_large_lab(state_dir, recovery_raise_max=factor) as lab:
            seen = record_limit_changes(lab)
            first = (await lab.submit_upgrade(strategy)).total[0]
            now = await lab.crash_at_event("journaled", first, 0)
            row = now.get_node_steps(first)[0]
            took_s[factor] = (row.end - row.begin).total_seconds()  # type: ignore[operator]
            assert (get_raised_limits(now), bool(seen)) == (({}, False) if factor == 1 else ({first: 160}, True))
    assert took_s[4] < 0.6 * took_s[1]


@pytest.mark.slow
async def test_recovery_limit_is_reported_and_restored_after_each_evacuation(lab: SimulationLab) -> None:
    """Each value is written to the undo log before it is applied to the cluster."""
    logged: list[tuple[str, str]] = []

    def record_undo_log_entry(value: str) -> None:
        if value != "None":
            logged.append((value, load_undo_log_rows(lab)[-1][1]))

    record_limit_changes(lab, record_undo_log_entry)
    task = await lab.submit_upgrade()
    first, second, _ = task.total
    progress: list[Mapping[str, object]] = []

    async def poll_progress() -> None:
        now = await lab.reload_task(task)
        progress.extend(row.progress for row in now.steps if row.status is StepStatus.RUNNING and row.order == 0)

    between: set[str] = set()

    def record_limit_between_evacuations(event: StepEvent) -> None:
        if event.kind == "begun" and event.order > 0:
            between.add(lab.world.get_setting(RECOVERY_LIMIT))
        if event == StepEvent("journaled", second, 0):
            raise Crash

    async with run_in_background(lab, poll_progress, every_s=5):
        with pytest.raises(Crash):
            await lab.run_tasks(record_limit_between_evacuations)
    assert between == {""}, "only evacuations raise the limit"
    reported = [entry["recovery_limit_bytes_per_s"] for entry in progress if "recovery_limit_bytes_per_s" in entry]
    assert {*reported} == {DEFAULT_LIMIT, 2 * DEFAULT_LIMIT, 4 * DEFAULT_LIMIT}
    assert reported[0] == DEFAULT_LIMIT
    assert (await lab.reload_task(task)).get_node_steps(first)[0].evidence[
        "recovery_limit_before_bytes_per_s"
    ] == DEFAULT_LIMIT
    assert logged
    assert all(value in applied.split(",") for value, applied in logged)
    assert len(load_undo_log_rows(lab)) == 1, "the task has one row for all changes"


@pytest.mark.parametrize("load", [3.0, None])
async def test_recovery_limit_is_not_raised_if_load_is_high_or_unknown(lab: SimulationLab, load: float | None) -> None:
    make_load_setter(lab, load)()
    seen = record_limit_changes(lab)
    task = await lab.submit_upgrade()
    now = await lab.crash_at_event("journaled", task.total[0], 0)
    assert (seen, get_raised_limits(now)) == ([], {})


@pytest.mark.parametrize(("load", "action"), [(3.0, ["83886080b", "None"]), (None, ["None"])])
async def test_recovery_limit_is_lowered_when_load_increases(
    fast_home: Path, load: float | None, action: list[str]
) -> None:
    async with open_large_lab(fast_home, copy_mib=8192) as lab:
        seen = record_limit_changes(lab)
        task = await lab.submit_upgrade(snapshot=False)
        async with lab.run_tasks_in_background():
            await lab.clock.sleep(35)
            make_load_setter(lab, load)()
            await lab.clock.sleep(24)
            assert seen == ["83886080b", "167772160b", *action]
            row = (await lab.reload_task(task)).get_node_steps(task.total[0])[0]
            assert row.status is StepStatus.RUNNING, "the evacuation is still running"


async def test_breached_gate_restores_recovery_limit(lab: SimulationLab) -> None:
    seen = record_limit_changes(lab)
    task = await lab.submit_upgrade(snapshot=False)
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(35)
        await lab.service.set_policy(task.id, PolicyChange(gates={"heap_percent": 30}))
        await lab.clock.sleep(25)
        assert seen == ["83886080b", "167772160b", "None"]


@pytest.mark.slow
async def test_recovery_limit_set_by_another_client_is_kept(lab: SimulationLab) -> None:
    """The other client's value equals the raised limit.

    `tests/unit/execution/test_undo_log.py` covers other values.
    """
    seen = record_limit_changes(lab)
    task = await lab.submit_upgrade(snapshot=False)
    second = task.total[1]
    async with run_in_background(lab, make_delayed_action(lab, 35, make_limit_setter(lab, "160mb"))):
        now = await lab.crash_at_event("journaled", second, 0)
    assert seen == ["83886080b", "167772160b"]
    assert lab.world.persistent[RECOVERY_LIMIT] == "160mb"
    assert "recovery_limit_left" in now.get_node_steps(second)[0].evidence


async def test_existing_recovery_limit_is_raised_and_restored(lab: SimulationLab) -> None:
    make_limit_setter(lab, "20mb", "transient")()
    seen = record_limit_changes(lab)
    task = await lab.submit_upgrade()
    now = await lab.crash_at_event("journaled", task.total[0], 0)
    assert get_raised_limits(now) == {task.total[0]: 80}
    assert seen[-1] == "20mb"
    assert lab.world.transient[RECOVERY_LIMIT] == "20mb"


async def test_unlimited_recovery_rate_is_not_changed(lab: SimulationLab) -> None:
    make_limit_setter(lab, "-1")()
    seen = record_limit_changes(lab)
    task = await lab.submit_upgrade()
    await lab.crash_at_event("journaled", task.total[0], 0)
    assert (seen, lab.world.persistent[RECOVERY_LIMIT]) == ([], "-1")


@pytest.mark.parametrize("then", ["is aborted", "has factor 1"])
async def test_recovery_limit_is_restored_after_crash(lab: SimulationLab, then: str) -> None:
    """Resuming the task after a crash at each limit change is covered in `test_executor.py`."""
    task = await lab.submit_upgrade()
    count = 0

    def crash(when: str, what: str, where: str) -> None:
        nonlocal count
        if (when, what) == ("after", "put_setting") and RECOVERY_LIMIT in where:
            count += 1
            if count == 2:
                raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    assert any(not restored for _, _, restored in load_undo_log_rows(lab)), "the next process finds the change"
    if then == "is aborted":
        await lab.service.abort(task.id)
        assert (await lab.run_tasks()).status is TaskStatus.FAILED
        assert all(restored for _, _, restored in load_undo_log_rows(lab))
    else:
        lab.service.settings = lab.service.settings.model_copy(update={"recovery_raise_max": 1})
        await lab.crash_at_event("journaled", task.total[0], 0)
    assert lab.world.get_setting(RECOVERY_LIMIT) == ""


@pytest.mark.slow
async def test_evacuation_continues_if_limit_change_is_denied(lab: SimulationLab) -> None:
    tried: list[str] = []

    def deny_limit_change(value: str) -> None:
        tried.append(value)
        raise EngineError("PUT /_cluster/settings: 403: operator privileges are required", status=403)

    seen = record_limit_changes(lab, deny_limit_change)
    task = await lab.submit_upgrade()
    first, second, _ = task.total
    now = await lab.crash_at_event("journaled", second, 0)
    assert (seen, len(tried)) == ([], 2), "Shardlift makes one attempt per node"
    assert "operator privileges" in str(now.get_node_steps(first)[0].evidence)


@pytest.mark.slow
async def test_externally_set_recovery_limit_survives_failure_and_retry(fast_home: Path) -> None:
    async with open_large_lab(fast_home, drain_timeout_s=40) as lab:
        seen = record_limit_changes(lab)
        task = await lab.submit_upgrade(snapshot=False)
        async with run_in_background(lab, make_delayed_action(lab, 26, make_limit_setter(lab, "1mb"))):
            assert (await lab.run_tasks()).status is TaskStatus.FAILED
        assert seen == ["83886080b", "167772160b"]
        assert lab.world.persistent == {RECOVERY_LIMIT: "1mb"}
        await lab.service.retry(task.id)
        await lab.run_tasks()
        assert lab.world.persistent == {RECOVERY_LIMIT: "1mb"}
        assert len(seen) == 2, "a retry is the same task"


async def test_recovery_limit_is_restored_after_failure(fast_home: Path) -> None:
    async with open_large_lab(fast_home, drain_timeout_s=30) as lab:
        seen = record_limit_changes(lab)
        await lab.submit_upgrade()
        assert (await lab.run_tasks()).status is TaskStatus.FAILED
        assert seen == ["83886080b", "167772160b", "None"]
        assert lab.settings == ({}, {}, set())


async def test_load_polling_backs_off_on_slow_cluster(lab: SimulationLab) -> None:
    """The polling interval grows with the cluster's response time."""
    engine = type(lab.service.backend.open_engine(lab.cluster))
    real = engine.fetch_nodes_with_load
    polls: list[tuple[datetime, datetime]] = []

    async def fetch_load_slowly(self: object) -> object:
        started = lab.clock.now()
        await lab.clock.sleep(4)
        nodes = await real(self)  # type: ignore[arg-type]
        polls.append((started, lab.clock.now()))
        return nodes

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(engine, "fetch_nodes_with_load", fetch_load_slowly)
        task = await lab.submit_upgrade()
        now = await lab.crash_at_event("journaled", task.total[0], 0)
    ended = now.get_node_steps(task.total[0])[0].end
    assert ended is not None
    first_node_polls = [poll for poll in polls if poll[1] <= ended]
    assert len(first_node_polls) >= 2
    assert all((later - end).total_seconds() >= 9 * 4 for (_, end), (later, _) in pairwise(first_node_polls))
