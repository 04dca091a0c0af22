"""Tests for the task ETA.

The ETA must never increase as time passes, and must be exact if all nodes take equally long.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import AT_ONCE, StepStatus, Task, TaskStatus
from shardlift.planning.estimates.eta import Eta, eta
from tests.support.clusters.eta_tasks import (
    IMAGE,
    NODE_S,
    NODES,
    ORDERS,
    eta_s,
    evacuated,
    now_of,
    task_after,
    with_row,
)
from tests.support.clusters.samples import START, make_cluster, make_task

BOOT = 10
SECONDS = st.floats(0, 1e5)

tasks = st.builds(
    task_after,
    st.integers(0, NODES * ORDERS - 1),
    st.lists(SECONDS, min_size=NODES * ORDERS, max_size=NODES * ORDERS),
    st.lists(st.integers(1, 3), min_size=NODES * ORDERS, max_size=NODES * ORDERS),
)


def in_range(found: Eta) -> bool:
    return 0 <= found.low_s <= found.left_s <= found.high_s


@settings(max_examples=50)
@given(tasks, SECONDS, SECONDS, st.sampled_from([TaskStatus.SUCCESS, TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED]))
def test_every_eta_is_possible(task: Task, first_s: float, more_s: float, end: TaskStatus) -> None:
    """Check the ETA's invariants, including that it requires a measurement for every remaining sub-step."""
    begun = now_of(task)
    earlier = eta(task, begun + timedelta(seconds=first_s))
    later = eta(task, begun + timedelta(seconds=first_s + more_s))
    left = {0} | {row.order for row in task.steps if row.status is not StepStatus.SUCCESS}
    measured = {row.order for row in task.steps if row.status is StepStatus.SUCCESS}
    assert (earlier is None) is (later is None) is bool(left - measured)
    if earlier is not None and later is not None:
        assert in_range(earlier)
        assert in_range(later)
        assert later.left_s <= earlier.left_s + 1e-6
        assert later.high_s - later.left_s >= earlier.high_s - earlier.left_s - 1e-6, "an overdue step is less certain"
    assert eta(replace(task, status=end, ended_at=START), START) == Eta(0, 0, 0)


@settings(max_examples=50)
@given(st.lists(SECONDS, min_size=ORDERS, max_size=ORDERS), st.integers(ORDERS, NODES * ORDERS - 1))
def test_the_eta_is_exact_if_all_nodes_take_the_same_time(took_s: list[float], done: int) -> None:
    # The final rebalancing takes as long as an evacuation. A timedelta has microsecond precision.
    truth_s = sum((took_s * NODES)[done:]) + took_s[0]
    assert abs(eta_s(task_after(done, took_s * NODES)) - truth_s) <= 1e-3 + 1e-9 * truth_s


def test_each_finished_node_makes_the_eta_shorter_and_more_certain() -> None:
    took_s = [10.0 + place % ORDERS + 3 * (place // ORDERS % 2) for place in range(NODES * ORDERS)]
    found = [eta(task, now_of(task)) for done in (1, 2, 3) for task in [task_after(done * ORDERS, took_s)]]
    left = [one.left_s for one in found if one]
    assert left == sorted(left, reverse=True)
    assert len(left) == 3
    spread = [(one.high_s - one.low_s) / one.left_s for one in found if one]
    assert spread == sorted(spread, reverse=True)


def test_the_rest_of_an_evacuation_depends_on_its_remaining_bytes() -> None:
    def with_bytes(left: int) -> float:
        return eta_s(with_row(evacuated(ORDERS, {"bytes_moved": 6000}), ORDERS, progress={"bytes_left": left}))

    assert abs(with_bytes(5000) - with_bytes(0) - 50) < 1e-6, "100 bytes per second"
    assert with_bytes(0) == with_bytes(-1)


@pytest.mark.parametrize("left", [0, 7, 30, 900])
def test_the_rest_of_an_evacuation_depends_on_its_remaining_copies(left: int) -> None:
    task = evacuated(ORDERS, {"copies_moved": 30})  # two seconds each
    balancing_s = 60.0
    others_s = 3 * NODE_S - 60.0 + balancing_s
    assert eta_s(with_row(task, ORDERS, progress={"shards_left": left}), spent_s=45) == others_s + 2 * left


def test_the_eta_ignores_waits_for_people_and_repeated_sub_steps() -> None:
    took_s = [60.0] * NODES * ORDERS
    took_s[11] = 86_400.0  # the canary waited a day for approval
    task = task_after(2 * ORDERS, took_s)
    first, *others = task.plan.nodes
    task = replace(task, plan=replace(task.plan, batches=((replace(first, canary=True),), *((one,) for one in others))))
    assert eta_s(task) == 60.0 * (2 * ORDERS + 1)
    assert eta_s(with_row(task, 11, attempts=2)) == eta_s(task)


def test_the_wait_for_a_person_is_no_work() -> None:
    task = task_after(ORDERS)
    rejoin, usual = task.steps[11], eta_s(task)
    early = rejoin.begin - timedelta(minutes=35)
    assert eta_s(with_row(task, 11, begin=early, evidence={"approved_at": rejoin.begin.isoformat()})) == usual
    assert eta(replace(with_row(task, 11, begin=early, attempts=2), execute_times=2), now_of(task)) is None


def test_the_time_until_its_window_opens_counts() -> None:
    task = task_after(ORDERS)
    now = now_of(task)
    plain, held = eta(task, now), eta(replace(task, hold_until=now + timedelta(hours=2)), now)
    assert plain is not None
    assert held is not None
    assert held.left_s - plain.left_s == 7200
    assert held.low_s - plain.low_s == held.high_s - plain.high_s == 7200


def test_what_a_batch_does_at_once_counts_once() -> None:
    """The task has two batches of two nodes. Both nodes of the second batch are booting, 20 seconds apart."""
    pairs = make_task(make_cluster("p", IMAGE, nodes=NODES), IMAGE, batch_size=2).plan
    task = replace(task_after(2 * ORDERS), plan=pairs)
    task = with_row(task, 2 * ORDERS, begin=None, status=StepStatus.WAITING)
    balancing_s = 60.0
    assert eta_s(task) == 60.0 * (2 * ORDERS - len(AT_ONCE)) + balancing_s
    now = now_of(task) + timedelta(seconds=30)
    for node, begun_s in ((2, 30), (3, 10)):
        boot = node * ORDERS + BOOT
        for place in range(node * ORDERS, boot):
            task = with_row(task, place, status=StepStatus.SUCCESS)
        task = with_row(task, boot, status=StepStatus.RUNNING, begin=now - timedelta(seconds=begun_s))
    found = eta(task, now)
    assert found is not None
    assert found.left_s == 50 + 60.0 * 2 * 2 + balancing_s


STOP_S = 60.0


def with_spares(task: Task, *, runs: int = 1, takes_over: bool = True) -> Task:
    """Return the task with a `surge` plan, split into `runs` equal groups that each have a spare node."""
    nodes = list(task.plan.nodes)
    each = len(nodes) // runs
    for at, node in enumerate(nodes):
        spare, last = f"spare-{at // each}", at % each == each - 1
        fills = spare if at % each == 0 else nodes[at - 1].name
        over = last and takes_over
        nodes[at] = replace(node, spare=spare, fills=fills, takes_over=over, empties_spare=last and not over)
    return replace(task, plan=replace(task.plan, batches=tuple((node,) for node in nodes)))


def of_surge(done: int, *, boots: tuple[int, ...] = (0,)) -> Task:
    """Return a task whose sub-steps take one minute each.

    The nodes at the positions in `boots` waited an extra 9 seconds for a spare node to start.
    """
    took_s = [60.0] * NODES * ORDERS
    for node in boots:
        took_s[node * ORDERS] += 9
    task = task_after(done, took_s)
    for node in boots:
        task = with_row(task, node * ORDERS, evidence={"spare_boot_s": 9.0, "bytes_moved": 6000})
    return task


def test_the_boot_of_the_spare_node_is_no_part_of_the_evacuation() -> None:
    """No rebalancing follows the last node, and its spare node takes as long to stop as any other node."""
    whole_s = 3 * NODE_S + STOP_S
    task = with_spares(of_surge(ORDERS))
    assert eta_s(task) == whole_s
    half = with_row(task, ORDERS, progress={"bytes_left": 3000})
    assert eta_s(half) == whole_s - 30, "100 bytes per second, not 87"


def test_the_eta_has_the_boot_of_each_further_spare_node() -> None:
    assert eta_s(with_spares(of_surge(ORDERS), runs=2)) == 3 * NODE_S + 9 + 2 * STOP_S
    booting = with_row(with_spares(of_surge(2 * ORDERS, boots=(0, 2)), runs=2), 2 * ORDERS, evidence={})
    assert eta_s(booting) == 2 * NODE_S + 9 + STOP_S
    assert eta_s(booting, spent_s=5) == 2 * NODE_S + 4 + STOP_S
    booted = with_row(booting, 2 * ORDERS, progress={"shards_left": 7})
    assert eta_s(booted, spent_s=9) < 2 * NODE_S + STOP_S


def test_shardlift_evacuates_a_spare_node_that_no_node_replaces() -> None:
    task = with_spares(of_surge(ORDERS), takes_over=False)
    assert eta_s(task) == 60.0 * (3 * ORDERS + 1)
