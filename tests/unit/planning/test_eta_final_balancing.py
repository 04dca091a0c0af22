"""Tests for the ETA of the final rebalancing, for which earlier nodes provide no measurement."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import ClusterSettings, FinalBalancing, Leaving, Task
from shardlift.planning.allocation.state import build_state
from shardlift.planning.estimates.eta import eta
from shardlift.planning.estimates.final_balancing import final_balancing
from shardlift.store.codec import plan_from, plan_to_json
from tests.support.clusters import observations
from tests.support.clusters.eta_tasks import NODE_S, NODES, ORDERS, eta_s, evacuated, now_of
from tests.support.clusters.observations import NAMES, copy, index, member

NO_SETTINGS = ClusterSettings()


ONE_LEFT = (NODES - 1) * ORDERS


def fast(done: int = ONE_LEFT, *, limit: int | None = None, **plan: object) -> Task:
    """Return a task whose evacuations moved 100 bytes per second.

    `limit` is the recovery rate limit that was in effect before the task started.
    """
    limited = {} if limit is None else {"recovery_limit_before_bytes_per_s": limit}
    return evacuated(done, {"bytes_moved": 6000} | limited, **plan)


def balancing_s(task: Task) -> float:
    """Return the rebalancing part of the ETA, in seconds, for a task with one node remaining."""
    return eta_s(task) - NODE_S


def test_the_balancing_is_as_fast_as_the_evacuations() -> None:
    assert balancing_s(fast(balancing=FinalBalancing(20_000, 0))) == 200
    assert balancing_s(fast(balancing=FinalBalancing(0, 0))) == 0


def test_without_an_estimate_the_balancing_takes_as_long_as_an_evacuation() -> None:
    assert balancing_s(fast()) == 60
    assert balancing_s(fast(limit=25)) == 60 * 4, "at a quarter of the speed"
    unmeasured = evacuated(ONE_LEFT, {}, balancing=FinalBalancing(20_000, 0))
    assert balancing_s(unmeasured) == 60


def test_the_balancing_runs_with_the_old_recovery_limit() -> None:
    assert balancing_s(fast(limit=25, balancing=FinalBalancing(20_000, 0))) == 800
    assert balancing_s(fast(limit=400, balancing=FinalBalancing(20_000, 0))) == 200, "evacuations were slower"


def test_the_eta_ends_the_balancing_when_the_task_does() -> None:
    task = fast(balancing=FinalBalancing(100_000, 0), balancing_max_s=600.0)
    assert balancing_s(task) == 600
    found = eta(task, now_of(task))
    assert found is not None
    assert found.high_s - found.left_s < NODE_S, "a time limit is certain"
    assert balancing_s(fast(balancing=FinalBalancing(1000, 0), balancing_max_s=600.0)) == 10
    assert balancing_s(fast(balancing=FinalBalancing(10**9, 0), balancing_max_s=600.0)) == 0, "nobody waits for it"


def test_after_the_last_node_only_the_balancing_remains() -> None:
    task = fast(NODES * ORDERS, balancing=FinalBalancing(20_000, 0))
    assert (eta_s(task), eta_s(task, 150), eta_s(task, 900)) == (200, 50, 0)


def test_shardlift_reads_the_plan_of_an_older_release() -> None:
    old = fast(0).plan
    batches = tuple(tuple(replace(node, leaving=Leaving(3, 7)) for node in batch) for batch in old.batches)
    whole = replace(old, batches=batches, balancing=FinalBalancing(7, 1), balancing_max_s=600.0)
    stored = plan_to_json(whole)
    assert plan_from(stored) == whole
    stored |= {"settling": stored.pop("balancing"), "settling_max_s": stored.pop("balancing_max_s")}
    assert plan_from(stored) == whole
    for key in ("settling", "settling_max_s"):
        del stored[key]
    for batch in stored["batches"]:
        for node in batch:
            del node["leaving"]
    assert plan_from(stored) == old


def in_zones(
    *zones: str, aware: bool = True, settings: ClusterSettings = NO_SETTINGS, **more: object
) -> FinalBalancing:
    """Forecast the final rebalancing of three nodes in the given zones. The first two hold a 10-byte copy each."""
    nodes = tuple(member(name, attributes={"zone": zone}) for name, zone in zip(NAMES, zones, strict=True))
    seen = observations.seen(nodes=nodes, **more)
    return final_balancing(build_state(seen, observations.CLUSTER.nodes, nodes[0].release), settings, aware=aware)


def test_two_copies_in_one_zone_separate() -> None:
    assert in_zones("zone-a", "zone-a", "zone-b") == FinalBalancing(10, 1)
    assert in_zones("zone-a", "zone-b", "zone-b") == FinalBalancing(0, 0)
    assert in_zones("zone-a", "zone-b", "zone-c") == FinalBalancing(0, 0)
    assert in_zones("zone-a", "zone-a", "zone-b", aware=False) == FinalBalancing(0, 0)


def test_then_each_node_gets_as_many_copies() -> None:
    """Both primaries move from the first node to the third. Then one copy moves from the second to the first."""
    logs = (copy(NAMES[0], primary=True, index="logs", size_bytes=30),)
    logs += (copy(NAMES[1], primary=False, index="logs", size_bytes=30),)
    shards = (*observations.seen().shards, *logs)
    indices = index(), index("logs")
    assert in_zones("zone-a", "zone-a", "zone-b", shards=shards, indices=indices) == FinalBalancing((10 + 30) + 10, 2)
    # Three moves, two at a time by default.
    for text, rounds in (("1", 3), ("3", 1), ("-1", 1)):
        at_once = ClusterSettings(persistent={"cluster.routing.allocation.cluster_concurrent_rebalance": text})
        found = in_zones("zone-a", "zone-a", "zone-b", settings=at_once, shards=shards, indices=indices)
        assert found == FinalBalancing(50, rounds)
    # Two copies in the same zone are separated even if rebalancing is disabled.
    never = ClusterSettings(transient={"cluster.routing.rebalance.enable": "none"})
    assert in_zones("zone-a", "zone-a", "zone-b", settings=never, shards=shards, indices=indices) == FinalBalancing(
        40, 1
    )
    assert in_zones("zone-a", "zone-a", "zone-b", aware=False, shards=shards, indices=indices) == FinalBalancing(10, 1)


def test_a_copy_without_a_target_does_not_move() -> None:
    held = index(settings={"index.routing.allocation.include._name": f"{NAMES[0]},{NAMES[1]}"})
    assert in_zones("zone-a", "zone-a", "zone-b", indices=(held,)) == FinalBalancing(0, 0)
