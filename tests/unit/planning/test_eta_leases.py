"""Tests for the ETA of retention lease waits in the "Allocation hold" sub-step."""

from __future__ import annotations

import pytest

from shardlift.model import RetainedCopy, Task
from shardlift.planning.estimates.lease_wait import behind_again
from tests.support.clusters.eta_tasks import NODE_S, NODES, ORDERS, eta_s, task_after, with_row

HOLD = 4


def with_waits(done: int, waits: dict[int, tuple[float, bool]]) -> Task:
    """Return a task whose sub-steps take one minute each, plus retention lease waits.

    `waits` maps a node's position to the extra seconds it waited and whether the wait is expected to recur.
    """
    took_s = [60.0] * NODES * ORDERS
    for node, (wait_s, _) in waits.items():
        took_s[node * ORDERS + HOLD] += wait_s
    task = task_after(done, took_s)
    for node, (wait_s, again) in waits.items():
        task = with_row(task, node * ORDERS + HOLD, evidence={"leases_waited_s": wait_s, "leases_again": again})
    return task


def waits_s(task: Task) -> float:
    """Return the ETA in seconds, minus the base duration of two nodes and the final rebalancing."""
    return eta_s(task) - 2 * NODE_S - 60


def test_later_nodes_wait_as_long_as_earlier_ones_if_writes_go_on() -> None:
    assert waits_s(with_waits(2 * ORDERS, {})) == 0
    assert waits_s(with_waits(2 * ORDERS, {0: (30, False)})) == 0, "earlier writes caused the wait"
    assert waits_s(with_waits(2 * ORDERS, {0: (20, True), 1: (30, True)})) == 2 * 25
    assert waits_s(with_waits(2 * ORDERS, {0: (20, True)})) == 2 * 10, "the second node did not wait"


def test_a_waiting_node_waits_for_the_rest_of_the_interval() -> None:
    at = 2 * ORDERS + HOLD
    task = with_waits(at, {})
    waiting = with_row(task, at, progress={"waiting_for": "the engine", "lease_wait_s": 30.0})
    plain_s = eta_s(task)
    assert [eta_s(waiting, spent_s) - plain_s for spent_s in (0, 10, 30, 40)] == [30, 20, 0, 0]
    assert eta_s(task, 10) == plain_s - 10, "without a wait, the hold itself has begun"


def retained(behind: int, *, docs: int = 1_000_000) -> tuple[RetainedCopy, ...]:
    return (RetainedCopy("books", 0, docs, behind, 10**9),)


@pytest.mark.parametrize(
    ("looks", "again"),
    [
        ([(0, retained(900_000))], False),  # one sample is inconclusive
        ([(0, retained(900_000)), (20, retained(900_000)), (21, retained(0))], False),  # writes ended earlier
        ([(0, retained(60_000)), (20, retained(100_000)), (21, retained(0))], True),  # 57,000 in 30 s
        ([(0, retained(60_000)), (20, retained(90_000)), (21, retained(0))], False),  # 43,000
        ([(5, retained(0)), (5, retained(90_000))], False),
        ([(0, retained(60, docs=100)), (1, retained(90, docs=100))], True),
        ([(0, (RetainedCopy("few", 0, 9, 5, 9),)), (1, (RetainedCopy("few", 0, 9, 9, 9),))], False),
    ],
)
def test_whether_later_nodes_will_wait(looks: list[tuple[float, tuple[RetainedCopy, ...]]], *, again: bool) -> None:
    assert behind_again(looks, 40 << 20) is again
