"""Tests for the task ETA.

The ETA must never increase as time passes, and must be exact if all nodes take equally long.
"""

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import PARALLEL_SUB_STEPS, StepStatus, Task, TaskStatus
from shardlift.planning.estimates.eta import Eta, compute_eta
from tests.support.clusters.eta_tasks import (
    IMAGE,
    NODE_S,
    NODES,
    ORDERS,
    compute_eta_s,
    get_last_update_time,
    make_task_at_step,
    make_task_with_evacuations,
    replace_step,
)
from tests.support.clusters.samples import START, make_cluster, make_task

BOOT = 10
SECONDS = st.floats(0, 1e5)

tasks = st.builds(
    make_task_at_step,
    st.integers(0, NODES * ORDERS - 1),
    st.lists(SECONDS, min_size=NODES * ORDERS, max_size=NODES * ORDERS),
    st.lists(st.integers(1, 3), min_size=NODES * ORDERS, max_size=NODES * ORDERS),
)


def is_within_bounds(estimate: Eta) -> bool:
    return 0 <= estimate.low_s <= estimate.left_s <= estimate.high_s


@pytest.mark.slow
@settings(max_examples=50)
@given(tasks, SECONDS, SECONDS, st.sampled_from([TaskStatus.SUCCESS, TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED]))
def test_eta_is_never_negative_and_never_increases(task: Task, first_s: float, more_s: float, end: TaskStatus) -> None:
    """Check the ETA's invariants, including that it requires a measurement for every remaining sub-step."""
    started = get_last_update_time(task)
    earlier = compute_eta(task, started + timedelta(seconds=first_s))
    later = compute_eta(task, started + timedelta(seconds=first_s + more_s))
    remaining = {0} | {row.order for row in task.steps if row.status is not StepStatus.SUCCESS}
    measured = {row.order for row in task.steps if row.status is StepStatus.SUCCESS}
    assert (earlier is None) is (later is None) is bool(remaining - measured)
    if earlier is not None and later is not None:
        assert is_within_bounds(earlier)
        assert is_within_bounds(later)
        assert later.left_s <= earlier.left_s + 1e-6
        assert later.high_s - later.left_s >= earlier.high_s - earlier.left_s - 1e-6, "an overdue step is less certain"
    assert compute_eta(replace(task, status=end, ended_at=START), START) == Eta(0, 0, 0)


@settings(max_examples=50)
@given(st.lists(SECONDS, min_size=ORDERS, max_size=ORDERS), st.integers(ORDERS, NODES * ORDERS - 1))
def test_eta_is_exact_if_all_nodes_take_equally_long(took_s: list[float], done: int) -> None:
    # The final rebalancing takes as long as an evacuation. A timedelta has microsecond precision.
    expected_s = sum((took_s * NODES)[done:]) + took_s[0]
    assert abs(compute_eta_s(make_task_at_step(done, took_s * NODES)) - expected_s) <= 1e-3 + 1e-9 * expected_s


def test_eta_and_uncertainty_shrink_as_nodes_finish() -> None:
    took_s = [10.0 + position % ORDERS + 3 * (position // ORDERS % 2) for position in range(NODES * ORDERS)]
    estimates = [
        compute_eta(task, get_last_update_time(task))
        for done in (1, 2, 3)
        for task in [make_task_at_step(done * ORDERS, took_s)]
    ]
    remaining_s = [estimate.left_s for estimate in estimates if estimate]
    assert remaining_s == sorted(remaining_s, reverse=True)
    assert len(remaining_s) == 3
    spread = [(estimate.high_s - estimate.low_s) / estimate.left_s for estimate in estimates if estimate]
    assert spread == sorted(spread, reverse=True)


def test_evacuation_eta_scales_with_remaining_bytes() -> None:
    def estimate_for_bytes_left(left: int) -> float:
        return compute_eta_s(
            replace_step(
                make_task_with_evacuations(ORDERS, {"bytes_moved": 6000}), ORDERS, progress={"bytes_left": left}
            )
        )

    assert abs(estimate_for_bytes_left(5000) - estimate_for_bytes_left(0) - 50) < 1e-6, "100 bytes per second"
    assert estimate_for_bytes_left(0) == estimate_for_bytes_left(-1)


@pytest.mark.parametrize("left", [0, 7, 30, 900])
def test_evacuation_eta_scales_with_remaining_copies(left: int) -> None:
    task = make_task_with_evacuations(ORDERS, {"copies_moved": 30})  # two seconds each
    balancing_s = 60.0
    others_s = 3 * NODE_S - 60.0 + balancing_s
    assert compute_eta_s(replace_step(task, ORDERS, progress={"shards_left": left}), spent_s=45) == others_s + 2 * left


def test_eta_ignores_canary_wait_and_retried_sub_steps() -> None:
    took_s = [60.0] * NODES * ORDERS
    took_s[11] = 86_400.0  # the canary waited a day for approval
    task = make_task_at_step(2 * ORDERS, took_s)
    first, *others = task.plan.nodes
    task = replace(
        task, plan=replace(task.plan, batches=((replace(first, canary=True),), *((node_plan,) for node_plan in others)))
    )
    assert compute_eta_s(task) == 60.0 * (2 * ORDERS + 1)
    assert compute_eta_s(replace_step(task, 11, attempts=2)) == compute_eta_s(task)


def test_approval_wait_is_excluded_from_step_duration() -> None:
    task = make_task_at_step(ORDERS)
    rejoin, usual = task.steps[11], compute_eta_s(task)
    early = rejoin.begin - timedelta(minutes=35)
    assert (
        compute_eta_s(replace_step(task, 11, begin=early, evidence={"approved_at": rejoin.begin.isoformat()})) == usual
    )
    assert (
        compute_eta(
            replace(replace_step(task, 11, begin=early, attempts=2), execute_times=2), get_last_update_time(task)
        )
        is None
    )


def test_eta_includes_wait_for_maintenance_window() -> None:
    task = make_task_at_step(ORDERS)
    now = get_last_update_time(task)
    plain, delayed = compute_eta(task, now), compute_eta(replace(task, hold_until=now + timedelta(hours=2)), now)
    assert plain is not None
    assert delayed is not None
    assert delayed.left_s - plain.left_s == 7200
    assert delayed.low_s - plain.low_s == delayed.high_s - plain.high_s == 7200


def test_parallel_sub_steps_of_batch_are_counted_once() -> None:
    """The task has two batches of two nodes. Both nodes of the second batch are booting, 20 seconds apart."""
    pairs = make_task(make_cluster("p", IMAGE, nodes=NODES), IMAGE, batch_size=2).plan
    task = replace(make_task_at_step(2 * ORDERS), plan=pairs)
    task = replace_step(task, 2 * ORDERS, begin=None, status=StepStatus.WAITING)
    balancing_s = 60.0
    assert compute_eta_s(task) == 60.0 * (2 * ORDERS - len(PARALLEL_SUB_STEPS)) + balancing_s
    now = get_last_update_time(task) + timedelta(seconds=30)
    for node, elapsed_s in ((2, 30), (3, 10)):
        boot = node * ORDERS + BOOT
        for position in range(node * ORDERS, boot):
            task = replace_step(task, position, status=StepStatus.SUCCESS)
        task = replace_step(task, boot, status=StepStatus.RUNNING, begin=now - timedelta(seconds=elapsed_s))
    estimate = compute_eta(task, now)
    assert estimate is not None
    assert estimate.left_s == 50 + 60.0 * 2 * 2 + balancing_s


STOP_S = 60.0


def add_spare_nodes(task: Task, *, runs: int = 1, takes_over: bool = True) -> Task:
    """Return the task with a `surge` plan, split into `runs` equal groups that each have a spare node."""
    nodes = list(task.plan.nodes)
    each = len(nodes) // runs
    for at, node in enumerate(nodes):
        spare, last = f"spare-{at // each}", at % each == each - 1
        fills = spare if at % each == 0 else nodes[at - 1].name
        over = last and takes_over
        nodes[at] = replace(node, spare=spare, fills=fills, takes_over=over, empties_spare=last and not over)
    return replace(task, plan=replace(task.plan, batches=tuple((node,) for node in nodes)))


def make_surge_task(done: int, *, boots: tuple[int, ...] = (0,)) -> Task:
    """Return a task whose sub-steps take one minute each.

    The nodes at the positions in `boots` waited an extra 9 seconds for a spare node to start.
    """
    took_s = [60.0] * NODES * ORDERS
    for node in boots:
        took_s[node * ORDERS] += 9
    task = make_task_at_step(done, took_s)
    for node in boots:
        task = replace_step(task, node * ORDERS, evidence={"spare_boot_s": 9.0, "bytes_moved": 6000})
    return task


def test_spare_node_startup_is_excluded_from_evacuation_rate() -> None:
    """No rebalancing follows the last node, and its spare node takes as long to stop as any other node."""
    total_s = 3 * NODE_S + STOP_S
    task = add_spare_nodes(make_surge_task(ORDERS))
    assert compute_eta_s(task) == total_s
    half = replace_step(task, ORDERS, progress={"bytes_left": 3000})
    assert compute_eta_s(half) == total_s - 30, "100 bytes per second, not 87"


def test_eta_includes_startup_of_each_additional_spare_node() -> None:
    assert compute_eta_s(add_spare_nodes(make_surge_task(ORDERS), runs=2)) == 3 * NODE_S + 9 + 2 * STOP_S
    booting = replace_step(add_spare_nodes(make_surge_task(2 * ORDERS, boots=(0, 2)), runs=2), 2 * ORDERS, evidence={})
    assert compute_eta_s(booting) == 2 * NODE_S + 9 + STOP_S
    assert compute_eta_s(booting, spent_s=5) == 2 * NODE_S + 4 + STOP_S
    booted = replace_step(booting, 2 * ORDERS, progress={"shards_left": 7})
    assert compute_eta_s(booted, spent_s=9) < 2 * NODE_S + STOP_S


def test_eta_includes_spare_node_evacuation_if_its_data_directory_is_not_reused() -> None:
    task = add_spare_nodes(make_surge_task(ORDERS), takes_over=False)
    assert compute_eta_s(task) == 60.0 * (3 * ORDERS + 1)
