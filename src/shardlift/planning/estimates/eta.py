"""Estimation of a task's remaining time from its progress so far.

The estimate is built as follows:

- Each of the 13 sub-steps is expected to take its mean duration on the nodes that have finished it.
- Evacuation time is based on the transfer rate so far, with a fixed overhead in bytes per shard copy. The dry run
  provides the amount of data on later nodes. If only the number of copies is known, the rate is in copies per second.
- A spare node's boot time is counted once. At the end, the spare node is evacuated, or only stopped if another node
  takes over its data directory.
- The final rebalancing moves a few copies at a time, at the recovery rate limit from before the task. The task waits
  for it up to the plan's timeout, or skips the wait if that timeout is far too short.
- Waits for retention leases (sub-step 4) are counted separately, because later nodes wait only if the write rate stays
  high.
- Pauses, approvals and gates are unpredictable, so they are excluded. The wait for the maintenance window is included.

A full-cluster restart has no earlier node to measure, so it uses the plan's estimate, counted from the first node stop.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import chain
from operator import attrgetter, countOf
from statistics import fmean

from shardlift.model.plan import NodePlan
from shardlift.model.sub_step import PARALLEL_SUB_STEPS, SubStep
from shardlift.model.task import StepRow, StepStatus, Task
from shardlift.model.wait import WaitKind
from shardlift.planning.estimates.downtime import DOWNTIME_SPREAD
from shardlift.planning.estimates.final_balancing import should_wait_for_rebalancing

_DRAIN = SubStep.DATA_MIGRATION
_HOLD = SubStep.ALLOCATION_HOLD
_SHUTDOWN = SubStep.NODE_SHUTDOWN
_REPLACED = SubStep.NODE_REPLACEMENT
_BOOT = SubStep.NODE_START
_REJOIN = SubStep.CLUSTER_REJOIN
_LAST = SubStep.TASK_STATUS_UPDATE
# Work outside the 13 sub-steps: the final rebalancing; the boot, evacuation and stop of a spare node; and the wait for
# retention leases.
_BALANCING = 13
_SPARE_BOOT = 14
_SPARE_DRAIN = 15
_LEASES = 16
_SPARE_STOP = 17
# The overhead per copy, expressed in bytes at the engines' default of 40 MiB/s, and the duration of one round of final
# rebalancing. Both were measured on three real nodes with 71 small copies each.
_COPY_BYTES = 2_500_000
_ROUND_S = 0.57
# To allow for small samples, the deviation includes one extra measurement that is off by 50%.
_PRIOR_DEVIATION = 0.5
# For independent nodes, 1.28 standard deviations would give an 80% interval, but later nodes hold more copies than
# earlier ones. This factor achieves 80% in simulated upgrades.
_CONFIDENCE_FACTOR = 1.64
_SUB_STEPS = len(SubStep)
_STATUS = attrgetter("status")
_PROGRESS = attrgetter("progress")


@dataclass(frozen=True, slots=True)
class Eta:
    """The estimated seconds remaining, with an 80% confidence interval.

    `batches_s` is the remaining time for each batch of the plan.
    """

    left_s: float
    low_s: float
    high_s: float
    batches_s: tuple[float, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class _DurationStats:
    """The mean and standard deviation of a sub-step's duration in seconds, over `count` measurements."""

    mean_s: float
    deviation_s: float
    count: int


@dataclass(frozen=True, slots=True)
class _WorkItem:
    """A time estimate for one unfinished part of a task. `order` is its sub-step number."""

    order: int
    left_s: float
    deviation_s: float
    overdue_s: float = 0.0


@dataclass(frozen=True, slots=True)
class _RemainingWork:
    """The sum of several `_WorkItem` estimates. `orders` lists their sub-step numbers."""

    left_s: float
    variance: float
    overdue_s: float
    orders: tuple[int, ...]

    @classmethod
    def from_items(cls, parts: Sequence[_WorkItem]) -> _RemainingWork:
        return cls(
            sum(part.left_s for part in parts),
            sum(part.deviation_s**2 for part in parts),
            sum(part.overdue_s for part in parts),
            tuple(part.order for part in parts),
        )


@dataclass(frozen=True, slots=True)
class _EvacuationPace:
    """The measured evacuation time in seconds per byte and per shard copy, or None if not yet measured."""

    work_s: float | None
    copy_s: float | None


def compute_eta(task: Task, now: datetime) -> Eta | None:
    """Estimate the task's remaining time as of `now`.

    Return None until every remaining sub-step has been measured on at least one node. The ETA of an ended task is zero.
    Batches run sequentially. Where the nodes of a batch work in parallel, the slowest node determines the duration.
    """
    if task.ended_at is not None:
        return Eta(0.0, 0.0, 0.0)
    if not task.steps:
        return None
    if task.plan.downtime:
        return _compute_full_restart_eta(task, now)
    stats = _measure_step_durations(task)
    drains = _list_finished_drains(task)
    paces = _EvacuationPace(
        _compute_seconds_per_unit(_get_effective_bytes_moved, drains),
        _compute_seconds_per_unit(_get_copies_moved, drains),
    )
    balancing = _estimate_remaining_rebalancing(task, stats.get(_DRAIN), paces, now)
    batches = _estimate_batches(task, stats, paces, now)
    if balancing is None or batches is None:
        return None
    known = [_RemainingWork.from_items([balancing]), *batches]
    left_s = sum(work.left_s for work in known)
    variance = sum(work.variance for work in known)
    # An error in the mean repeats on every remaining node.
    for order, count in Counter(chain.from_iterable(work.orders for work in known)).items():
        if order in stats:
            variance += (count * stats[order].deviation_s) ** 2 / stats[order].count
    margin_s = _CONFIDENCE_FACTOR * math.sqrt(variance)
    overdue_s = sum(work.overdue_s for work in known)
    held_s = _get_remaining_hold_s(task, now)
    # An overdue sub-step may overrun by the same amount again.
    low_s = max(left_s - margin_s, 0.0)
    high_s = left_s + margin_s + overdue_s
    return Eta(held_s + left_s, held_s + low_s, held_s + high_s, tuple(work.left_s for work in batches))


def _get_remaining_hold_s(task: Task, now: datetime) -> float:
    return max((task.hold_until - now).total_seconds(), 0.0) if task.hold_until else 0.0


def _compute_full_restart_eta(task: Task, now: datetime) -> Eta | None:
    """Return the ETA of a full-cluster restart, based on the plan's estimate.

    Return None if that estimate has been exceeded, or if the task involves manual work, a script or a reboot.
    """
    total_s = task.plan.downtime_s
    policy = task.policy
    if total_s is None or policy.by_hand or policy.script or policy.reboot:
        return None
    stop = min((row.begin for row in task.steps if row.order == _SHUTDOWN and row.begin), default=now)
    left_s = total_s - (now - stop).total_seconds()
    margin_s = total_s * DOWNTIME_SPREAD
    held_s = _get_remaining_hold_s(task, now)
    if left_s + margin_s <= 0:
        return None
    work_s = max(left_s, 0.0)
    return Eta(held_s + work_s, held_s + max(left_s - margin_s, 0.0), held_s + left_s + margin_s, (work_s,))


def _estimate_batches(
    task: Task, stats: Mapping[int, _DurationStats], paces: _EvacuationPace, now: datetime
) -> list[_RemainingWork] | None:
    """Estimate the remaining work for each batch, or return None if any of it is unknown.

    In a large plan most batches are finished or identical, so identical ones are computed only once.
    """
    batches = []
    completed = set(task.completed)
    cache: dict[object, _RemainingWork] = {}
    for number, batch in enumerate(task.plan.batches):
        nodes = [(plan, task.get_node_steps(plan.name)) for plan in batch if plan.name not in completed]
        key = tuple(_make_cache_key(plan, rows) or number for plan, rows in nodes)
        estimate = cache.get(key) or _estimate_batch(nodes, stats, paces, now)
        if estimate is None:
            return None
        cache[key] = estimate
        batches.append(estimate)
    return batches


def _make_cache_key(plan: NodePlan, rows: Sequence[StepRow]) -> object:
    """Return the cache key for a node's time estimate, or None if its sub-steps have started.

    The key must contain every value that `_estimate_step_work` reads.
    """
    if any(map(_PROGRESS, rows)) or countOf(map(_STATUS, rows), StepStatus.WAITING) != _SUB_STEPS:
        return None
    return plan.creates_spare, plan.takes_over, plan.empties_spare, plan.has_temporary_master, plan.leaving


def _estimate_batch(
    nodes: Iterable[tuple[NodePlan, Sequence[StepRow]]],
    stats: Mapping[int, _DurationStats],
    paces: _EvacuationPace,
    now: datetime,
) -> _RemainingWork | None:
    parts: list[_WorkItem] = []
    parallel: dict[int, list[_WorkItem]] = defaultdict(list)
    for plan, rows in nodes:
        for row in rows:
            if row.status is StepStatus.SUCCESS or row.is_work_done:
                continue
            for part in _estimate_step_work(_exclude_approval_wait(row), plan, stats, paces, now):
                if part is None:
                    return None
                (parallel[row.order] if row.order in PARALLEL_SUB_STEPS else parts).append(part)
    return _RemainingWork.from_items(
        [*parts, *(max(items, key=lambda part: part.left_s) for items in parallel.values())]
    )


def _exclude_approval_wait(row: StepRow) -> StepRow:
    """Return a sub-step's journal row, adjusted to exclude the time spent waiting for approval."""
    if row.order != _REJOIN:
        return row
    if row.waits is not None and row.waits.kind is WaitKind.APPROVAL:
        return replace(row, status=StepStatus.WAITING)
    return row if row.approved_at is None else replace(row, begin=row.approved_at)


def _estimate_step_work(
    row: StepRow, plan: NodePlan, stats: Mapping[int, _DurationStats], paces: _EvacuationPace, now: datetime
) -> Iterator[_WorkItem | None]:
    """Yield the remaining work of one sub-step, including work on the spare node. None means unknown."""
    if row.order == _DRAIN and plan.creates_spare and not row.progress.keys() & {"bytes_left", "shards_left"}:
        yield _estimate_remaining_work(_SPARE_BOOT, row, stats.get(_SPARE_BOOT) or stats.get(_BOOT), now)
        row = replace(row, status=StepStatus.WAITING)  # the drain itself has not started
    if row.order == _REPLACED and plan.takes_over:
        yield _estimate_remaining_work(_SPARE_STOP, row, stats.get(_SHUTDOWN), now)
        row = replace(row, status=StepStatus.WAITING)
    if row.order == _LAST and plan.empties_spare and not plan.has_temporary_master:
        yield _estimate_remaining_work(_SPARE_DRAIN, row, stats.get(_DRAIN), now)
        row = replace(row, status=StepStatus.WAITING)
    if row.order == _HOLD and row.status is not StepStatus.RUNNING:
        yield _estimate_remaining_work(_LEASES, row, stats.get(_LEASES), now)
    elif row.order == _HOLD and isinstance(wait_s := row.progress.get("lease_wait_s"), int | float):
        yield _estimate_remaining_work(_LEASES, row, _DurationStats(wait_s, 0.0, 1), now)
        row = replace(row, status=StepStatus.WAITING)  # the hold itself has not started
    if row.order == _DRAIN:
        yield _estimate_remaining_drain(row, _estimate_drain_duration(plan, stats.get(_DRAIN), paces), paces, now)
    else:
        yield _estimate_remaining_work(row.order, row, stats.get(row.order), now)


def _estimate_remaining_drain(
    row: StepRow, stats: _DurationStats | None, paces: _EvacuationPace, now: datetime
) -> _WorkItem | None:
    if row.status is StepStatus.RUNNING and row.begin is not None:
        size_bytes = row.progress.get("bytes_left")
        copies = row.progress.get("shards_left")
        left_s = None
        if isinstance(size_bytes, int) and paces.work_s is not None:
            left_s = _add_copy_overhead(size_bytes, copies) * paces.work_s
        elif isinstance(copies, int) and paces.copy_s is not None:
            left_s = max(copies, 0) * paces.copy_s
        if left_s is not None:
            return _WorkItem(row.order, left_s, stats.deviation_s if stats else _PRIOR_DEVIATION * left_s)
    return _estimate_remaining_work(row.order, row, stats, now)


def _estimate_drain_duration(
    plan: NodePlan, stats: _DurationStats | None, paces: _EvacuationPace
) -> _DurationStats | None:
    """Estimate the time to evacuate this node, falling back to the mean of all nodes if its data size is unknown."""
    if stats is None or plan.leaving is None or paces.work_s is None:
        return stats
    mean_s = _add_copy_overhead(plan.leaving.size_bytes, plan.leaving.copies) * paces.work_s
    return replace(stats, mean_s=mean_s, deviation_s=stats.deviation_s * mean_s / stats.mean_s if stats.mean_s else 0.0)


def _add_copy_overhead(size_bytes: int, copies: object) -> int:
    return max(size_bytes, 0) + (max(copies, 0) * _COPY_BYTES if isinstance(copies, int) else 0)


def _estimate_remaining_work(order: int, row: StepRow, stats: _DurationStats | None, now: datetime) -> _WorkItem | None:
    """Estimate a sub-step's remaining time, or return None if its expected duration is unknown."""
    if stats is None:
        return None
    spent_s = max((now - row.begin).total_seconds(), 0.0) if row.status is StepStatus.RUNNING and row.begin else 0.0
    return _WorkItem(order, max(stats.mean_s - spent_s, 0.0), stats.deviation_s, max(spent_s - stats.mean_s, 0.0))


def _estimate_remaining_rebalancing(
    task: Task, drain: _DurationStats | None, paces: _EvacuationPace, now: datetime
) -> _WorkItem | None:
    """Estimate the time left for the final rebalancing, from the plan or else from the duration of one evacuation."""
    if not task.plan.needs_final_rebalancing:
        return _WorkItem(_BALANCING, 0.0, 0.0)
    if drain is None:
        return None
    mean_s, deviation_s = _estimate_rebalancing_duration(task, drain, paces)
    limit_s = task.plan.balancing_max_s
    if limit_s is not None and mean_s > limit_s:
        mean_s, deviation_s = limit_s if should_wait_for_rebalancing(mean_s, limit_s) else 0.0, 0.0
    last = None
    if all(row.status is StepStatus.SUCCESS or row.is_work_done for row in task.steps):
        last = max((at for row in task.steps if (at := row.done_at)), default=None)
    spent_s = max((now - last).total_seconds(), 0.0) if last else 0.0
    return _WorkItem(_BALANCING, max(mean_s - spent_s, 0.0), deviation_s, max(spent_s - mean_s, 0.0))


def _estimate_rebalancing_duration(task: Task, drain: _DurationStats, paces: _EvacuationPace) -> tuple[float, float]:
    """Return the mean and deviation of the rebalancing time in seconds.

    The assumed rate is the lower of the evacuation speed and the recovery limit.
    """
    if paces.work_s is None:
        return drain.mean_s, drain.deviation_s
    limits = (row.evidence.get("recovery_limit_before_bytes_per_s") for row in _list_finished_drains(task))
    byte_s = max([paces.work_s, *(1 / limit for limit in limits if isinstance(limit, int) and limit > 0)])
    balancing = task.plan.balancing
    if balancing is None:
        return drain.mean_s * byte_s / paces.work_s, drain.deviation_s * byte_s / paces.work_s
    mean_s = balancing.size_bytes * byte_s + balancing.rounds * _ROUND_S
    return mean_s, _PRIOR_DEVIATION * mean_s


def _measure_step_durations(task: Task) -> Mapping[int, _DurationStats]:
    """Return duration statistics by sub-step number.

    Atypical measurements are used only if a sub-step has no others. These are repeated attempts, a canary's rejoin, and
    a last sub-step that evacuated a spare node. A measurement that may include the wait for a task retry is never used.
    """
    atypical = {(node.name, _REJOIN) for node in task.plan.nodes if node.canary}
    atypical |= {(node.name, _LAST) for node in task.plan.nodes if node.empties_spare}
    firsts = {node.name for node in task.plan.nodes if node.creates_spare}
    clean: dict[int, list[float]] = defaultdict(list)
    other: dict[int, list[float]] = defaultdict(list)
    for row in task.successful_steps:
        if row.begin is None or row.end is None:
            continue
        if row.attempts > 1 and task.execute_times > 1:
            continue
        samples = other if row.attempts > 1 or (row.node, row.order) in atypical else clean
        samples[row.order].append(_compute_net_duration_s(_exclude_approval_wait(row)))
        if row.order == _DRAIN and row.node in firsts:
            samples[_SPARE_BOOT].append(_read_seconds(row, "spare_boot_s"))
        if row.order == _HOLD:
            samples[_LEASES].append(
                _read_seconds(row, "leases_waited_s") if row.evidence.get("leases_again") is True else 0.0
            )
    return {order: _compute_duration_stats(clean.get(order) or other[order]) for order in clean.keys() | other.keys()}


def _compute_net_duration_s(row: StepRow) -> float:
    """Return a sub-step's duration in seconds, excluding a spare node's boot and the wait for retention leases."""
    assert row.begin is not None, "a finished sub-step has a start time"
    assert row.end is not None, "a finished sub-step has an end time"
    spent_s = (row.end - row.begin).total_seconds()
    if row.order in (_DRAIN, _HOLD):
        spent_s -= _read_seconds(row, "spare_boot_s" if row.order == _DRAIN else "leases_waited_s")
    return max(spent_s, 0.0)


def _read_seconds(row: StepRow, key: str) -> float:
    seconds = row.evidence.get(key)
    return float(seconds) if isinstance(seconds, int | float) else 0.0


def _compute_duration_stats(samples: Sequence[float]) -> _DurationStats:
    mean_s = fmean(samples)
    off = sum((sample - mean_s) ** 2 for sample in samples) + (_PRIOR_DEVIATION * mean_s) ** 2
    return _DurationStats(mean_s, math.sqrt(off / len(samples)), len(samples))


def _list_finished_drains(task: Task) -> list[StepRow]:
    return [row for row in task.successful_steps if row.order == _DRAIN]


def _compute_seconds_per_unit(moved: Callable[[StepRow], int], drains: Iterable[StepRow]) -> float | None:
    """Return the average evacuation time in seconds per byte or per shard copy.

    The `moved` callback returns the amount that one finished evacuation moved. Return None if nothing has moved.
    """
    amount = 0
    spent_s = 0.0
    for row in drains:
        if (row_amount := moved(row)) > 0:
            amount += row_amount
            spent_s += _compute_net_duration_s(row)
    return spent_s / amount if amount else None


def _get_copies_moved(row: StepRow) -> int:
    moved = row.evidence.get("copies_moved")
    return moved if isinstance(moved, int) else 0


def _get_effective_bytes_moved(row: StepRow) -> int:
    """Return the bytes moved plus the per-copy overhead, or 0 if the row records no bytes."""
    moved = row.evidence.get("bytes_moved")
    return _add_copy_overhead(moved, _get_copies_moved(row)) if isinstance(moved, int) and moved > 0 else 0
