"""Tests that Shardlift raises the recovery rate limit while it evacuates idle nodes, and restores it afterward."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import Event
from shardlift.model import StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import PolicyChange
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.parts import MIB
from tests.support.clusters.worlds import Crash, Lab, open_lab

VIRTUAL_TIME = True
BASE = 40 * MIB


@asynccontextmanager
async def large_lab(home: Path, *, replicas: int = 1, copy_mib: int = 4096, **settings: object) -> AsyncIterator[Lab]:
    """Yield a three-node cluster with two 4 GiB shard copies per node, so that an evacuation takes minutes."""
    async with open_lab(home, indices=1, shards=3, replicas=replicas, **settings) as lab:
        for index in lab.world.indices.values():
            index.copy_bytes = copy_mib * MIB
        yield lab


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with large_lab(fast_home) as made:
        yield made


def puts_of(lab: Lab, before: Callable[[str], None] = lambda _value: None) -> list[str]:
    """Return a list that records each recovery rate limit that Shardlift sets.

    The `before` callback runs before each change, and may raise an error.
    """
    seen: list[str] = []

    def observer(when: str, what: str, where: str) -> None:
        if what == "put_setting" and RECOVERY_LIMIT in where:
            if when == "before":
                before(where.split("=")[1])
            else:
                seen.append(where.split("=")[1])

    lab.fault = observer
    return seen


@asynccontextmanager
async def meanwhile(lab: Lab, work: Callable[[], Awaitable[None]], *, every_s: float = 0) -> AsyncIterator[None]:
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


def at(lab: Lab, seconds: float, do: Callable[[], object]) -> Callable[[], Awaitable[None]]:
    async def work() -> None:
        await lab.clock.sleep(seconds)
        do()

    return work


def put(lab: Lab, value: str | None, layer: str = "persistent") -> Callable[[], None]:
    return lambda: lab.world.put_cluster_setting(layer, RECOVERY_LIMIT, value)


def raised(task: Task) -> dict[str, int]:
    """Return the raised limit for each evacuated node, in MiB per second."""
    found = {row.node: row.evidence.get("recovery_limit_raised_to_bytes_per_s") for row in task.steps if row.order == 0}
    return {name: size // MIB for name, size in found.items() if isinstance(size, int)}


def bears(lab: Lab, load: float | None, number: int = -1) -> Callable[[], None]:
    node = list(lab.world.nodes.values())[number]

    def bear() -> None:
        node.load_1m = load

    return bear


def rows(lab: Lab) -> list[tuple[str | None, str, int]]:
    """Read the recovery limit's undo log rows over a separate connection, as another process would."""
    with sqlite3.connect(lab.service.settings.database_path) as database:
        query = "SELECT before, ours, restored FROM setting_change WHERE key = ? ORDER BY id"
        return database.execute(query, (RECOVERY_LIMIT,)).fetchall()


@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.SURGE])
async def test_copies_leave_idle_nodes_faster(fast_home: Path, strategy: Strategy) -> None:
    took_s: dict[int, float] = {}
    for factor in (1, 4):
        home = fast_home / str(factor)
        home.mkdir()
        async with large_lab(home, recovery_raise_max=factor) as lab:
            seen = puts_of(lab)
            first = (await lab.submit(strategy)).total[0]
            now = await lab.crash_at("journaled", first, 0)
            row = now.steps_of(first)[0]
            took_s[factor] = (row.end - row.begin).total_seconds()  # type: ignore[operator]
            assert (raised(now), bool(seen)) == (({}, False) if factor == 1 else ({first: 160}, True))
    assert took_s[4] < 0.6 * took_s[1]


async def test_shardlift_restores_the_limit_after_each_evacuation_and_reports_it(lab: Lab) -> None:
    """Each value is written to the undo log before it is applied to the cluster."""
    logged: list[tuple[str, str]] = []

    def note(value: str) -> None:
        if value != "None":
            logged.append((value, rows(lab)[-1][1]))

    puts_of(lab, note)
    task = await lab.submit()
    first, second, _ = task.total
    progress: list[Mapping[str, object]] = []

    async def observer() -> None:
        now = await lab.task(task)
        progress.extend(row.progress for row in now.steps if row.status is StepStatus.RUNNING and row.order == 0)

    between: set[str] = set()

    def rest(event: Event) -> None:
        if event.what == "begun" and event.order > 0:
            between.add(lab.world.setting(RECOVERY_LIMIT))
        if event == Event("journaled", second, 0):
            raise Crash

    async with meanwhile(lab, observer, every_s=5):
        with pytest.raises(Crash):
            await lab.drive(rest)
    assert between == {""}, "only evacuations raise the limit"
    reported = [one["recovery_limit_bytes_per_s"] for one in progress if "recovery_limit_bytes_per_s" in one]
    assert {*reported} == {BASE, 2 * BASE, 4 * BASE}
    assert reported[0] == BASE
    assert (await lab.task(task)).steps_of(first)[0].evidence["recovery_limit_before_bytes_per_s"] == BASE
    assert logged
    assert all(value in ours.split(",") for value, ours in logged)
    assert len(rows(lab)) == 1, "the task has one row for all changes"


@pytest.mark.parametrize("load", [3.0, None])
async def test_the_limit_stays_if_a_node_is_busy_or_unknown(lab: Lab, load: float | None) -> None:
    bears(lab, load)()
    seen = puts_of(lab)
    task = await lab.submit()
    now = await lab.crash_at("journaled", task.total[0], 0)
    assert (seen, raised(now)) == ([], {})


@pytest.mark.parametrize(("load", "way"), [(3.0, ["83886080b", "None"]), (None, ["None"])])
async def test_new_load_lowers_the_limit_again(fast_home: Path, load: float | None, way: list[str]) -> None:
    async with large_lab(fast_home, copy_mib=8192) as lab:
        seen = puts_of(lab)
        task = await lab.submit()
        async with lab.driven():
            await lab.clock.sleep(35)
            bears(lab, load)()
            await lab.clock.sleep(24)
            assert seen == ["83886080b", "167772160b", *way]
            row = (await lab.task(task)).steps_of(task.total[0])[0]
            assert row.status is StepStatus.RUNNING, "the evacuation still runs"


async def test_a_closed_gate_restores_the_limit(lab: Lab) -> None:
    seen = puts_of(lab)
    task = await lab.submit()
    async with lab.driven():
        await lab.clock.sleep(35)
        await lab.service.set_policy(task.id, PolicyChange(gates={"heap_percent": 30}))
        await lab.clock.sleep(25)
        assert seen == ["83886080b", "167772160b", "None"]


async def test_the_value_of_someone_else_counts(lab: Lab) -> None:
    """The other client's value equals the raised limit.

    `tests/unit/execution/test_undo_log.py` covers other values.
    """
    seen = puts_of(lab)
    task = await lab.submit()
    second = task.total[1]
    async with meanwhile(lab, at(lab, 35, put(lab, "160mb"))):
        now = await lab.crash_at("journaled", second, 0)
    assert seen == ["83886080b", "167772160b"]
    assert lab.world.persistent[RECOVERY_LIMIT] == "160mb"
    assert "recovery_limit_left" in now.steps_of(second)[0].evidence


async def test_shardlift_raises_and_restores_an_existing_limit(lab: Lab) -> None:
    put(lab, "20mb", "transient")()
    seen = puts_of(lab)
    task = await lab.submit()
    now = await lab.crash_at("journaled", task.total[0], 0)
    assert raised(now) == {task.total[0]: 80}
    assert seen[-1] == "20mb"
    assert lab.world.transient[RECOVERY_LIMIT] == "20mb"


async def test_shardlift_does_not_change_an_unlimited_rate(lab: Lab) -> None:
    put(lab, "-1")()
    seen = puts_of(lab)
    task = await lab.submit()
    await lab.crash_at("journaled", task.total[0], 0)
    assert (seen, lab.world.persistent[RECOVERY_LIMIT]) == ([], "-1")


@pytest.mark.parametrize("then", ["is aborted", "has factor 1"])
async def test_the_limit_is_restored_after_a_crash(lab: Lab, then: str) -> None:
    """Resuming the task after a crash at each limit change is covered in `test_executor.py`."""
    task = await lab.submit()
    count = 0

    def crash(when: str, what: str, where: str) -> None:
        nonlocal count
        if (when, what) == ("after", "put_setting") and RECOVERY_LIMIT in where:
            count += 1
            if count == 2:
                raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.drive()
    assert any(not restored for _, _, restored in rows(lab)), "the next process finds the change"
    if then == "is aborted":
        await lab.service.abort(task.id)
        assert (await lab.drive()).status is TaskStatus.FAILED
        assert all(restored for _, _, restored in rows(lab))
    else:
        lab.service.settings = lab.service.settings.model_copy(update={"recovery_raise_max": 1})
        await lab.crash_at("journaled", task.total[0], 0)
    assert lab.world.setting(RECOVERY_LIMIT) == ""


async def test_the_evacuation_continues_if_the_cluster_refuses_the_limit(lab: Lab) -> None:
    tried: list[str] = []

    def refuse(value: str) -> None:
        tried.append(value)
        raise EngineError("PUT /_cluster/settings: 403: operator privileges are required", status=403)

    seen = puts_of(lab, refuse)
    task = await lab.submit()
    first, second, _ = task.total
    now = await lab.crash_at("journaled", second, 0)
    assert (seen, len(tried)) == ([], 2), "Shardlift asks once per node"
    assert "operator privileges" in str(now.steps_of(first)[0].evidence)


async def test_the_value_of_someone_else_survives_a_failure_and_a_retry(fast_home: Path) -> None:
    async with large_lab(fast_home, drain_timeout_s=40) as lab:
        seen = puts_of(lab)
        task = await lab.submit()
        async with meanwhile(lab, at(lab, 26, put(lab, "1mb"))):
            assert (await lab.drive()).status is TaskStatus.FAILED
        assert seen == ["83886080b", "167772160b"]
        assert lab.world.persistent == {RECOVERY_LIMIT: "1mb"}
        await lab.service.retry(task.id)
        await lab.drive()
        assert lab.world.persistent == {RECOVERY_LIMIT: "1mb"}
        assert len(seen) == 2, "a retry is the same task"


async def test_shardlift_restores_the_limit_after_a_failure(fast_home: Path) -> None:
    async with large_lab(fast_home, drain_timeout_s=30) as lab:
        seen = puts_of(lab)
        await lab.submit()
        assert (await lab.drive()).status is TaskStatus.FAILED
        assert seen == ["83886080b", "167772160b", "None"]
        assert lab.settings == ({}, {}, set())


async def test_reading_the_load_takes_a_small_share_of_the_time(lab: Lab) -> None:
    """The polling interval grows with the cluster's response time."""
    engine = type(lab.service.backend.engine(lab.cluster))
    real = engine.nodes_with_load
    looks: list[tuple[datetime, datetime]] = []

    async def slow(self: object) -> object:
        begun = lab.clock.now()
        await lab.clock.sleep(4)
        found = await real(self)  # type: ignore[arg-type]
        looks.append((begun, lab.clock.now()))
        return found

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(engine, "nodes_with_load", slow)
        task = await lab.submit()
        now = await lab.crash_at("journaled", task.total[0], 0)
    ended = now.steps_of(task.total[0])[0].end
    assert ended is not None
    of_first = [one for one in looks if one[1] <= ended]
    assert len(of_first) >= 2
    assert all((later - end).total_seconds() >= 9 * 4 for (_, end), (later, _) in pairwise(of_first))
