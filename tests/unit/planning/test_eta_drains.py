"""Tests for the evacuation ETA, which depends on the bytes and shard copies to move.

For later nodes, both figures come from the plan.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import FinalBalancing, Leaving, Task
from tests.support.clusters.eta_tasks import ORDERS, eta_s, evacuated, with_row


def leaving(moved: dict[str, int], plan: Leaving | None = None, *, left: dict[str, int] | None = None) -> Task:
    """Return a task whose first node is finished.

    `moved`: the amounts moved off the first node.
    `plan`: the amounts planned to move off each node.
    `left`: the amounts remaining on the second node, whose evacuation has started.
    """
    task = with_row(evacuated(ORDERS, moved, balancing=FinalBalancing(0, 0)), ORDERS, progress=left or {})
    if plan is None:
        return task
    batches = tuple(tuple(replace(one, leaving=plan) for one in batch) for batch in task.plan.batches)
    return replace(task, plan=replace(task.plan, batches=batches))


def evacuations_s(task: Task) -> float:
    """Return the seconds of the ETA that are spent on the three remaining evacuations."""
    return eta_s(task) - 3 * (ORDERS - 1) * 60.0


def test_later_evacuations_take_as_long_as_their_bytes_need() -> None:
    moved = {"bytes_moved": 6000, "copies_moved": 0}
    assert evacuations_s(leaving(moved, Leaving(0, 9000))) == 3 * 90
    assert evacuations_s(leaving(moved, Leaving(0, 0))) == 0
    assert evacuations_s(leaving(moved)) == 3 * 60, "a plan of an older release does not say"
    assert evacuations_s(leaving({}, Leaving(0, 9000))) == 4 * 60, "nobody measured the speed; the balancing counts too"


def test_small_copies_take_time_although_they_have_few_bytes() -> None:
    moved = {"bytes_moved": 1000, "copies_moved": 60}
    assert evacuations_s(leaving(moved, Leaving(90, 1500))) == pytest.approx(3 * 90)
    running = leaving(moved, Leaving(60, 1000), left={"bytes_left": 10, "shards_left": 30})
    assert evacuations_s(running) == pytest.approx(30 + 2 * 60, rel=1e-3)


def test_the_bytes_of_large_copies_decide() -> None:
    moved = {"bytes_moved": 60 * 2**30, "copies_moved": 60}
    assert evacuations_s(leaving(moved, Leaving(30, 60 * 2**30))) == pytest.approx(3 * 60, rel=2e-3)


def test_each_round_of_the_final_balancing_takes_time() -> None:
    task = leaving({"bytes_moved": 6000, "copies_moved": 0}, Leaving(0, 0))
    balancing = replace(task, plan=replace(task.plan, balancing=FinalBalancing(6000, 100)))
    assert eta_s(balancing) - eta_s(task) == pytest.approx(60 + 100 * 0.57)
