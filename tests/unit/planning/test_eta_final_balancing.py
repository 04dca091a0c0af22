"""Tests for the ETA of the final rebalancing, for which earlier nodes provide no measurement."""

from dataclasses import replace

from shardlift.model import ClusterSettings, FinalBalancing, OutgoingCopies, Task
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.estimates.eta import compute_eta
from shardlift.planning.estimates.final_balancing import estimate_final_rebalancing
from shardlift.store.codec import decode_plan, encode_plan
from tests.support.clusters import observations
from tests.support.clusters.eta_tasks import (
    NODE_S,
    NODES,
    ORDERS,
    compute_eta_s,
    get_last_update_time,
    make_task_with_evacuations,
)
from tests.support.clusters.observations import NAMES, make_observed_index, make_observed_node, make_shard_copy

NO_SETTINGS = ClusterSettings()


ONE_LEFT = (NODES - 1) * ORDERS


def make_measured_task(done: int = ONE_LEFT, *, limit: int | None = None, **plan: object) -> Task:
    """Return a task whose evacuations moved 100 bytes per second.

    `limit` is the recovery rate limit that was in effect before the task started.
    """
    limited = {} if limit is None else {"recovery_limit_before_bytes_per_s": limit}
    return make_task_with_evacuations(done, {"bytes_moved": 6000} | limited, **plan)


def estimate_rebalancing_s(task: Task) -> float:
    """Return the rebalancing part of the ETA, in seconds, for a task with one node remaining."""
    return compute_eta_s(task) - NODE_S


def test_rebalancing_eta_uses_measured_evacuation_rate() -> None:
    assert estimate_rebalancing_s(make_measured_task(balancing=FinalBalancing(20_000, 0))) == 200
    assert estimate_rebalancing_s(make_measured_task(balancing=FinalBalancing(0, 0))) == 0


def test_rebalancing_eta_defaults_to_evacuation_duration() -> None:
    assert estimate_rebalancing_s(make_measured_task()) == 60
    assert estimate_rebalancing_s(make_measured_task(limit=25)) == 60 * 4, "at a quarter of the speed"
    unmeasured = make_task_with_evacuations(ONE_LEFT, {}, balancing=FinalBalancing(20_000, 0))
    assert estimate_rebalancing_s(unmeasured) == 60


def test_rebalancing_eta_uses_original_recovery_limit() -> None:
    assert estimate_rebalancing_s(make_measured_task(limit=25, balancing=FinalBalancing(20_000, 0))) == 800
    assert estimate_rebalancing_s(make_measured_task(limit=400, balancing=FinalBalancing(20_000, 0))) == 200, (
        "evacuations were slower"
    )


def test_rebalancing_eta_is_capped_by_timeout() -> None:
    task = make_measured_task(balancing=FinalBalancing(100_000, 0), balancing_max_s=600.0)
    assert estimate_rebalancing_s(task) == 600
    estimate = compute_eta(task, get_last_update_time(task))
    assert estimate is not None
    assert estimate.high_s - estimate.left_s < NODE_S, "a timeout adds no uncertainty"
    assert estimate_rebalancing_s(make_measured_task(balancing=FinalBalancing(1000, 0), balancing_max_s=600.0)) == 10
    assert estimate_rebalancing_s(make_measured_task(balancing=FinalBalancing(10**9, 0), balancing_max_s=600.0)) == 0, (
        "the task does not wait for such a long rebalancing"
    )


def test_eta_after_last_node_covers_only_rebalancing() -> None:
    task = make_measured_task(NODES * ORDERS, balancing=FinalBalancing(20_000, 0))
    assert (compute_eta_s(task), compute_eta_s(task, 150), compute_eta_s(task, 900)) == (200, 50, 0)


def test_plan_from_older_release_is_deserialized() -> None:
    old = make_measured_task(0).plan
    batches = tuple(tuple(replace(node, leaving=OutgoingCopies(3, 7)) for node in batch) for batch in old.batches)
    current = replace(old, batches=batches, balancing=FinalBalancing(7, 1), balancing_max_s=600.0)
    stored = encode_plan(current)
    assert decode_plan(stored) == current
    for key in ("balancing", "balancing_max_s", "rule_options"):
        del stored[key]
    for batch in stored["batches"]:
        for node in batch:
            del node["leaving"]
    assert decode_plan(stored) == old


def forecast_rebalancing(
    *zones: str, aware: bool = True, settings: ClusterSettings = NO_SETTINGS, **more: object
) -> FinalBalancing:
    """Forecast the final rebalancing of three nodes in the given zones. The first two hold a 10-byte copy each."""
    nodes = tuple(make_observed_node(name, attributes={"zone": zone}) for name, zone in zip(NAMES, zones, strict=True))
    observation = observations.make_observation(nodes=nodes, **more)
    return estimate_final_rebalancing(
        build_allocation_state(observation, observations.CLUSTER.nodes, nodes[0].release), settings, aware=aware
    )


def test_rebalancing_separates_copies_in_same_zone() -> None:
    assert forecast_rebalancing("zone-a", "zone-a", "zone-b") == FinalBalancing(10, 1)
    assert forecast_rebalancing("zone-a", "zone-b", "zone-b") == FinalBalancing(0, 0)
    assert forecast_rebalancing("zone-a", "zone-b", "zone-c") == FinalBalancing(0, 0)
    assert forecast_rebalancing("zone-a", "zone-a", "zone-b", aware=False) == FinalBalancing(0, 0)


def test_rebalancing_equalizes_copies_per_node() -> None:
    """Both primaries move from the first node to the third. Then one copy moves from the second to the first."""
    logs = (make_shard_copy(NAMES[0], primary=True, index="logs", size_bytes=30),)
    logs += (make_shard_copy(NAMES[1], primary=False, index="logs", size_bytes=30),)
    shards = (*observations.make_observation().shards, *logs)
    indices = make_observed_index(), make_observed_index("logs")
    assert forecast_rebalancing("zone-a", "zone-a", "zone-b", shards=shards, indices=indices) == FinalBalancing(
        (10 + 30) + 10, 2
    )
    # Three moves, two at a time by default.
    for text, rounds in (("1", 3), ("3", 1), ("-1", 1)):
        concurrency = ClusterSettings(persistent={"cluster.routing.allocation.cluster_concurrent_rebalance": text})
        estimate = forecast_rebalancing(
            "zone-a", "zone-a", "zone-b", settings=concurrency, shards=shards, indices=indices
        )
        assert estimate == FinalBalancing(50, rounds)
    # Two copies in the same zone are separated even if rebalancing is disabled.
    never = ClusterSettings(transient={"cluster.routing.rebalance.enable": "none"})
    assert forecast_rebalancing(
        "zone-a", "zone-a", "zone-b", settings=never, shards=shards, indices=indices
    ) == FinalBalancing(40, 1)
    assert forecast_rebalancing(
        "zone-a", "zone-a", "zone-b", aware=False, shards=shards, indices=indices
    ) == FinalBalancing(10, 1)


def test_copy_without_valid_target_is_not_rebalanced() -> None:
    pinned = make_observed_index(settings={"index.routing.allocation.include._name": f"{NAMES[0]},{NAMES[1]}"})
    assert forecast_rebalancing("zone-a", "zone-a", "zone-b", indices=(pinned,)) == FinalBalancing(0, 0)
