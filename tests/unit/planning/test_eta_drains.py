"""Tests for the evacuation ETA, which depends on the bytes and shard copies to move.

For later nodes, both figures come from the plan.
"""

from dataclasses import replace

import pytest

from shardlift.model import FinalBalancing, OutgoingCopies, Task
from tests.support.clusters.eta_tasks import ORDERS, compute_eta_s, make_task_with_evacuations, replace_step


def make_draining_task(
    moved: dict[str, int], plan: OutgoingCopies | None = None, *, left: dict[str, int] | None = None
) -> Task:
    """Return a task whose first node is finished.

    `moved`: the amounts moved off the first node.
    `plan`: the amounts planned to move off each node.
    `left`: the amounts remaining on the second node, whose evacuation has started.
    """
    task = replace_step(
        make_task_with_evacuations(ORDERS, moved, balancing=FinalBalancing(0, 0)), ORDERS, progress=left or {}
    )
    if plan is None:
        return task
    batches = tuple(tuple(replace(node_plan, leaving=plan) for node_plan in batch) for batch in task.plan.batches)
    return replace(task, plan=replace(task.plan, batches=batches))


def estimate_evacuations_s(task: Task) -> float:
    """Return the seconds of the ETA that are spent on the three remaining evacuations."""
    return compute_eta_s(task) - 3 * (ORDERS - 1) * 60.0


def test_later_evacuations_are_estimated_from_planned_bytes() -> None:
    moved = {"bytes_moved": 6000, "copies_moved": 0}
    assert estimate_evacuations_s(make_draining_task(moved, OutgoingCopies(0, 9000))) == 3 * 90
    assert estimate_evacuations_s(make_draining_task(moved, OutgoingCopies(0, 0))) == 0
    assert estimate_evacuations_s(make_draining_task(moved)) == 3 * 60, "plans from older releases lack the sizes"
    assert estimate_evacuations_s(make_draining_task({}, OutgoingCopies(0, 9000))) == 4 * 60, (
        "no speed was measured, and rebalancing is included"
    )


def test_copy_count_dominates_eta_for_small_shards() -> None:
    moved = {"bytes_moved": 1000, "copies_moved": 60}
    assert estimate_evacuations_s(make_draining_task(moved, OutgoingCopies(90, 1500))) == pytest.approx(3 * 90)
    running = make_draining_task(moved, OutgoingCopies(60, 1000), left={"bytes_left": 10, "shards_left": 30})
    assert estimate_evacuations_s(running) == pytest.approx(30 + 2 * 60, rel=1e-3)


def test_byte_count_dominates_eta_for_large_shards() -> None:
    moved = {"bytes_moved": 60 * 2**30, "copies_moved": 60}
    assert estimate_evacuations_s(make_draining_task(moved, OutgoingCopies(30, 60 * 2**30))) == pytest.approx(
        3 * 60, rel=2e-3
    )


def test_eta_includes_overhead_per_rebalancing_round() -> None:
    task = make_draining_task({"bytes_moved": 6000, "copies_moved": 0}, OutgoingCopies(0, 0))
    balancing = replace(task, plan=replace(task.plan, balancing=FinalBalancing(6000, 100)))
    assert compute_eta_s(balancing) - compute_eta_s(task) == pytest.approx(60 + 100 * 0.57)
