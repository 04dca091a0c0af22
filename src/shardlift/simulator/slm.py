"""Simulated snapshot lifecycle management (SLM). Retention is not modeled.

A run starts with the first change or poll after its time, and waits for a running snapshot. Source: Elasticsearch's
`SnapshotLifecycleService` and `SnapshotLifecycleTask`.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import product

from shardlift.errors import EngineError
from shardlift.model import SnapshotState
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.model.lifecycle import parse_ms
from shardlift.simulator import snapshots
from shardlift.simulator.entities import SlmRuns
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.world import SimWorld

_YEARS = range(2000, 2200)


def get_policies(world: SimWorld) -> dict[str, Body]:
    return world.surroundings.objects.get(ObjectKind.SLM_POLICY, {})


def run_policies(world: SimWorld) -> None:
    """Record the results of finished runs, and start those that are due. Runs that fall into a stop are skipped."""
    surroundings = world.surroundings
    for name, policy in get_policies(world).items():
        _record_result(world, name)
        now_ms = world.to_wall_time_ms(world.now_s)
        if name in surroundings.slm_due_ms and not surroundings.is_slm_stopped:
            if now_ms < surroundings.slm_due_ms[name] or world.snapshotting:
                continue
            execute_policy(world, name)
        surroundings.slm_due_ms[name] = find_next_run_ms(policy["schedule"], now_ms)


def execute_policy(world: SimWorld, name: str) -> str:
    """Simulate `POST _slm/policy/{name}/_execute`, and return the name of the snapshot."""
    policy = get_policies(world)[name]
    repository, indices = policy["repository"], policy.get("config", {}).get("indices", "*")
    snapshot = f"{name}-{world.allocate_sequence_number()}"
    definition = snapshots.get_repository_definitions(world).get(repository)
    if definition is None:
        _record_failure(world, name, snapshot, "repository_missing_exception", f"[{repository}] missing")
    elif definition["settings"].get("readonly"):
        reason = f"[{repository}] cannot create snapshot in a readonly repository"
        _record_failure(world, name, snapshot, "repository_exception", reason)
    else:
        try:
            snapshots.start_snapshot(world, snapshot, indices if isinstance(indices, str) else ",".join(indices))
        except EngineError as error:
            _record_failure(world, name, snapshot, "snapshot_exception", error.message)
        else:
            snapshots.mark_as_other_tools(world, snapshot)
            world.surroundings.slm_snapshots[name] = snapshot
    return snapshot


def find_next_run_ms(schedule: str, now_ms: int) -> int:
    """Return the next time of an interval, or of a cron expression without names and ranges. Raises EngineError."""
    if interval_ms := parse_ms(schedule):
        return now_ms + interval_ms
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    with suppress(ValueError, StopIteration):
        return int(next(at for at in _iter_cron_times(schedule, now) if at > now).timestamp() * 1000)
    raise make_refusal("illegal_argument_exception", f"invalid schedule [{schedule}]")


def _iter_cron_times(schedule: str, now: datetime) -> Iterator[datetime]:
    second, minute, hour, day, month, weekday, *year = schedule.split()
    times = list(product(_expand(hour, range(24)), _expand(minute, range(60)), _expand(second, range(60))))
    days, months, weekdays = _expand(day, range(1, 32)), _expand(month, range(1, 13)), _expand(weekday, range(1, 8))
    for number in (number for number in _expand("".join(year) or "*", _YEARS) if number >= now.year):
        date = max(now, datetime(number, 1, 1, tzinfo=UTC))
        while date.year == number:
            if date.day in days and date.month in months and date.isoweekday() % 7 + 1 in weekdays:
                yield from (datetime(number, date.month, date.day, *time, tzinfo=UTC) for time in times)
            date += timedelta(days=1)


def _expand(field: str, values: range) -> Sequence[int]:
    start, _, step = field.partition("/")
    if start in {"*", "?"}:
        return values[:: int(step or 1)]
    return range(int(start), values.stop, int(step)) if step else [int(value) for value in start.split(",")]


def _record_result(world: SimWorld, name: str) -> None:
    running = world.surroundings.slm_snapshots
    snapshot = world.snapshots.get(running.get(name, ""))
    if name not in running or (snapshot and snapshot.state is SnapshotState.RUNNING):
        return
    snapshot_name = running.pop(name)
    if not (snapshot and snapshot.state is SnapshotState.SUCCESS and snapshot.started_at and snapshot.ended_at):
        _record_failure(world, name, snapshot_name, "snapshot_exception", "failed to create snapshot successfully")
        return
    start_ms, end_ms = (round(at.timestamp() * 1000) for at in (snapshot.started_at, snapshot.ended_at))
    runs = world.surroundings.slm_runs.setdefault(name, SlmRuns())
    runs.last_success = {"snapshot_name": snapshot_name, "start_time": start_ms, "time": end_ms}
    runs.taken, runs.failed_since_success = runs.taken + 1, 0


def _record_failure(world: SimWorld, name: str, snapshot: str, kind: str, reason: str) -> None:
    runs = world.surroundings.slm_runs.setdefault(name, SlmRuns())
    details = json.dumps({"type": kind, "reason": reason}, separators=(",", ":"))
    runs.last_failure = {"snapshot_name": snapshot, "time": world.to_wall_time_ms(world.now_s), "details": details}
    runs.failed, runs.failed_since_success = runs.failed + 1, runs.failed_since_success + 1
