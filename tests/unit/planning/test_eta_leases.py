"""Tests for the ETA of retention lease waits in the "Allocation hold" sub-step."""

import pytest

from shardlift.model import RetentionLease, Task
from shardlift.planning.estimates.lease_wait import needs_another_lease_wait
from tests.support.clusters.eta_tasks import NODE_S, NODES, ORDERS, compute_eta_s, make_task_at_step, replace_step

HOLD = 4


def make_task_with_lease_waits(done: int, waits: dict[int, tuple[float, bool]]) -> Task:
    """Return a task whose sub-steps take one minute each, plus retention lease waits.

    `waits` maps a node's position to the extra seconds it waited and whether the wait is expected to recur.
    """
    took_s = [60.0] * NODES * ORDERS
    for node, (wait_s, _) in waits.items():
        took_s[node * ORDERS + HOLD] += wait_s
    task = make_task_at_step(done, took_s)
    for node, (wait_s, leases_again) in waits.items():
        task = replace_step(
            task, node * ORDERS + HOLD, evidence={"leases_waited_s": wait_s, "leases_again": leases_again}
        )
    return task


def estimate_lease_waits_s(task: Task) -> float:
    """Return the ETA in seconds, minus the base duration of two nodes and the final rebalancing."""
    return compute_eta_s(task) - 2 * NODE_S - 60


def test_eta_extrapolates_retention_lease_waits_if_writes_continue() -> None:
    assert estimate_lease_waits_s(make_task_with_lease_waits(2 * ORDERS, {})) == 0
    assert estimate_lease_waits_s(make_task_with_lease_waits(2 * ORDERS, {0: (30, False)})) == 0, (
        "earlier writes caused the wait"
    )
    assert estimate_lease_waits_s(make_task_with_lease_waits(2 * ORDERS, {0: (20, True), 1: (30, True)})) == 2 * 25
    assert estimate_lease_waits_s(make_task_with_lease_waits(2 * ORDERS, {0: (20, True)})) == 2 * 10, (
        "the second node did not wait"
    )


def test_eta_includes_remainder_of_current_retention_lease_wait() -> None:
    at = 2 * ORDERS + HOLD
    task = make_task_with_lease_waits(at, {})
    waiting = replace_step(task, at, progress={"waiting_for": "the engine", "lease_wait_s": 30.0})
    plain_s = compute_eta_s(task)
    assert [compute_eta_s(waiting, spent_s) - plain_s for spent_s in (0, 10, 30, 40)] == [30, 20, 0, 0]
    assert compute_eta_s(task, 10) == plain_s - 10, "without a wait, the hold itself has started"


def make_retained_copies(behind: int, *, docs: int = 1_000_000) -> tuple[RetentionLease, ...]:
    return (RetentionLease("books", 0, docs, behind, 10**9),)


@pytest.mark.parametrize(
    ("observations", "again"),
    [
        ([(0, make_retained_copies(900_000))], False),  # one sample is inconclusive
        (
            [(0, make_retained_copies(900_000)), (20, make_retained_copies(900_000)), (21, make_retained_copies(0))],
            False,
        ),  # writes ended earlier
        (
            [(0, make_retained_copies(60_000)), (20, make_retained_copies(100_000)), (21, make_retained_copies(0))],
            True,
        ),  # 57,000 in 30 s
        (
            [(0, make_retained_copies(60_000)), (20, make_retained_copies(90_000)), (21, make_retained_copies(0))],
            False,
        ),  # 43,000
        ([(5, make_retained_copies(0)), (5, make_retained_copies(90_000))], False),
        ([(0, make_retained_copies(60, docs=100)), (1, make_retained_copies(90, docs=100))], True),
        ([(0, (RetentionLease("few", 0, 9, 5, 9),)), (1, (RetentionLease("few", 0, 9, 9, 9),))], False),
    ],
)
def test_write_rate_predicts_whether_next_node_waits_for_retention_lease(
    observations: list[tuple[float, tuple[RetentionLease, ...]]], *, again: bool
) -> None:
    assert needs_another_lease_wait(observations, 40 << 20) is again
