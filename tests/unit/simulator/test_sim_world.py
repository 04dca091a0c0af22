"""Tests that the simulator matches real clusters in shard allocation, recovery, elections and data loss."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import EngineError
from shardlift.model import CopyState, EngineKind, Health, Move, Version
from shardlift.simulator import movement
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB, IndexSpec, SimNode
from shardlift.simulator.interceptors import NullInterceptor
from shardlift.simulator.membership import clear_exclusions, exclude_from_voting
from shardlift.simulator.world import SimWorld
from tests.support.clusters.bare_worlds import list_node_names, make_simulated_cluster
from trials.invariants import Invariants
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True
EXCLUDE = "cluster.routing.allocation.exclude._name"
REBALANCE = "cluster.routing.rebalance.enable"
NEW = Version(3, 4, 0)


async def wait_until_stable(world: SimWorld, timeout_s: float = 3600) -> bool:
    health = await SimEngine(world).fetch_health(wait_stable=True, timeout_s=timeout_s)
    return not health.timed_out


async def restart_node(world: SimWorld, node: SimNode, version: Version | None = None, *, fresh: bool = False) -> None:
    """Restart the node, optionally with a different version or an empty disk."""
    world.stop(node)
    if fresh:
        node.disk, node.node_id = {}, f"{node.node_id}-fresh"
    node.version = version or node.version
    world.start(node)
    await world.clock.sleep(node.boot_s + 1)
    world.advance()
    assert node.up


async def test_concurrent_recoveries_share_rate_limit() -> None:
    world = make_simulated_cluster(IndexSpec("big", primaries=4, replicas=0, copy_bytes=400 * MIB), nodes=2)
    world.put_cluster_setting("transient", REBALANCE, "none")
    leaving = list_node_names(world)[0]
    assert len(world.list_node_copies(leaving)) == 2
    start_s = world.clock.elapsed_s()
    world.put_cluster_setting("transient", EXCLUDE, leaving)
    assert await wait_until_stable(world)
    # Two 400 MiB primaries move at a combined 40 MiB per second.
    assert world.clock.elapsed_s() - start_s == pytest.approx(20, abs=1.5)
    assert [move.total_bytes for move in world.recovered] == [400 * MIB] * 2


async def test_restarted_node_reuses_local_shard_data() -> None:
    world = make_simulated_cluster(IndexSpec("books", primaries=3, copy_bytes=500 * MIB))
    world.write()
    node = world.nodes[list_node_names(world)[1]]
    world.put_cluster_setting("transient", "cluster.routing.allocation.enable", "primaries")
    world.stop(node)
    world.write()
    world.start(node)
    await world.clock.sleep(10)
    world.put_cluster_setting("transient", "cluster.routing.allocation.enable", None)
    assert await wait_until_stable(world)
    assert sum(move.total_bytes for move in world.recovered) < MIB
    assert world.count_lost_writes() == {}
    assert all(copy.documents == 2 for copy in world.copies)


async def test_replica_allocation_is_delayed_one_minute_by_default() -> None:
    world = make_simulated_cluster(IndexSpec("books", primaries=2, copy_bytes=MIB))
    world.stop(world.nodes[list_node_names(world)[2]])
    await world.clock.sleep(50)
    assert any(copy.state is CopyState.UNASSIGNED for copy in (world.advance() or world.copies))
    await world.clock.sleep(15)
    assert await wait_until_stable(world)
    assert all(copy.state is CopyState.STARTED for copy in world.copies)


@pytest.mark.parametrize(("rebalance", "stuck"), [("all", True), ("none", False)])
async def test_rebalancing_during_upgrade_causes_version_deadlock(rebalance: str, stuck: bool) -> None:
    """Rebalancing gives an upgraded node many primaries. Their replicas then cannot leave the next node."""
    world = make_simulated_cluster(*(IndexSpec(f"i{at}", primaries=2, copy_bytes=MIB) for at in range(10)))
    world.put_cluster_setting("transient", REBALANCE, rebalance)
    first, second, _ = list_node_names(world)
    for name in (first, second):
        world.put_cluster_setting("transient", EXCLUDE, name)
        await wait_until_stable(world)
        if name == second:
            break
        await restart_node(world, world.nodes[name], NEW, fresh=True)
        world.put_cluster_setting("transient", EXCLUDE, None)
        await world.clock.sleep(120)
        await wait_until_stable(world)
    remaining = world.list_node_copies(second)
    assert bool(remaining) is stuck
    assert all(not copy.primary for copy in remaining)


def pin_index_to_node(world: SimWorld) -> None:
    world.indices["books"].settings["index.routing.allocation.require._name"] = list_node_names(world)[0]


def limit_shards_per_node(world: SimWorld) -> None:
    world.indices["books"].settings["index.routing.allocation.total_shards_per_node"] = "1"


def fill_other_disks(world: SimWorld) -> None:
    for name in list_node_names(world)[1:]:
        world.fill_disk(name)


def disable_allocation(world: SimWorld) -> None:
    world.put_cluster_setting("transient", "cluster.routing.allocation.enable", "none")


def force_zones(world: SimWorld) -> None:
    """Force awareness across four zones for four copies, with nodes in only one zone."""
    world.indices["books"].replicas = 3
    world.copies += [replace(copy, primary=False, node=list_node_names(world)[1]) for copy in world.copies[:1]]
    world.rebuild_routing_table()
    world.put_cluster_setting("transient", "cluster.routing.allocation.awareness.attributes", "zone")
    world.put_cluster_setting("transient", "cluster.routing.allocation.awareness.force.zone.values", "a,b,c,d")


CASES = {
    "filter": pin_index_to_node,
    "shards_limit": limit_shards_per_node,
    "disk_threshold": fill_other_disks,
    "enable": disable_allocation,
    "awareness": force_zones,
}


@pytest.mark.parametrize("case", sorted(CASES))
async def test_allocation_explanation_includes_blocking_decider(case: str) -> None:
    world = make_simulated_cluster(IndexSpec("books", primaries=3, replicas=0, copy_bytes=100 * MIB))
    first = list_node_names(world)[0]
    CASES[case](world)
    world.put_cluster_setting("transient", EXCLUDE, first)
    await world.clock.sleep(60)
    world.advance()
    assert world.list_node_copies(first)
    engine = SimEngine(world)
    observed = next(copy for copy in await engine.fetch_shards() if copy.node == first)
    explanation = await engine.explain_allocation(observed)
    assert explanation.can_move == "no"
    assert case in {decision.decider for decision in explanation.decisions if decision.verdict == "NO"}
    verdicts = await engine.validate_moves((Move("books", observed.shard, first, list_node_names(world)[2]),))
    assert not verdicts[0].allowed


async def test_running_snapshot_delays_relocation() -> None:
    world = make_simulated_cluster(IndexSpec("books", replicas=0))
    holder = world.copies[0].node or ""
    world.start_snapshot()
    world.put_cluster_setting("transient", EXCLUDE, holder)
    observed = (await SimEngine(world).fetch_shards())[0]
    assert (await SimEngine(world).explain_allocation(observed)).can_move == "throttled"
    world.end_snapshot()
    assert await wait_until_stable(world)
    assert world.list_node_copies(holder) == []


@pytest.mark.parametrize(("eligible", "voters"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5)])
async def test_voting_configuration_has_odd_size(eligible: int, voters: int) -> None:
    assert len(make_simulated_cluster(IndexSpec("i", replicas=0), nodes=eligible).voters) == voters


async def test_master_election_requires_quorum() -> None:
    world = make_simulated_cluster(IndexSpec("books"))
    first, second, third = (world.nodes[name] for name in list_node_names(world))
    engine = SimEngine(world)
    assert await engine.exclude_from_voting(first.name)
    assert len(world.voters) == 1, "one of two nodes votes"
    assert await engine.fetch_elected_master() is None
    await world.clock.sleep(2)
    assert await engine.fetch_elected_master() == second.name
    clear_exclusions(world)
    assert len(world.voters) == 3
    world.kill_node(second.name)
    with pytest.raises(EngineError, match="no elected master"):
        await engine.fetch_nodes()
    await world.clock.sleep(3)
    assert await engine.fetch_elected_master() == first.name
    assert len(world.voters) == 3, "with three voters, a missing node keeps its vote"
    assert not world.has_quorum_without({third.name})
    world.kill_node(third.name)
    await world.clock.sleep(60)
    world.stop(first)
    world.start(first)
    await world.clock.sleep(60)
    with pytest.raises(EngineError):
        await engine.fetch_nodes()
    world.start(third)
    await world.clock.sleep(60)
    assert await engine.fetch_elected_master() in {first.name, third.name}


@pytest.mark.parametrize(
    ("nodes", "leaving", "majority"),
    [(5, 2, True), (6, 2, True), (5, 3, False), (6, 3, False), (7, 3, True), (3, 1, True), (3, 2, False)],
)
async def test_master_is_lost_without_majority_of_voters(nodes: int, leaving: int, *, majority: bool) -> None:
    """With six nodes, five are voters, so the cluster survives losing two at the same time but not three."""
    world = make_simulated_cluster(IndexSpec("books"), nodes=nodes)
    engine = SimEngine(world)
    gone = [world.nodes[name] for name in list_node_names(world)[1 : leaving + 1]]
    assert all(node.node_id in world.voters for node in gone)
    assert world.has_quorum_without([node.name for node in gone]) is majority
    for node in gone:
        world.stop(node)
    await world.clock.sleep(5)
    if majority:
        assert await engine.fetch_elected_master() == list_node_names(world)[0], "the master stays"
        remaining = nodes - leaving
        assert len(world.voters) == (max(remaining - (remaining % 2 == 0), 3)), "at least three voters"
        return
    with pytest.raises(EngineError, match="no elected master"):
        await engine.fetch_nodes()
    for node in gone:
        world.start(node)
    await world.clock.sleep(30)
    assert len(await engine.fetch_nodes()) == nodes, "their votes elect a master"


async def test_voting_configuration_shrinks_as_nodes_leave() -> None:
    world = make_simulated_cluster(IndexSpec("books"), nodes=6)
    for name in list_node_names(world)[1:4]:
        world.stop(world.nodes[name])
        await world.clock.sleep(1)
    assert await SimEngine(world).fetch_elected_master() == list_node_names(world)[0]
    assert len(world.voters) == 3


async def test_resumed_node_votes_again() -> None:
    world = make_simulated_cluster(IndexSpec("books"))
    first, second, third = (world.nodes[name] for name in list_node_names(world))
    world.hang_node(second.name)
    world.stop(third)
    assert await SimEngine(world).fetch_elected_master() is None, f"{first.name} alone is not a majority"
    await world.clock.sleep(5)
    world.unhang_node(second.name)
    await world.clock.sleep(2)
    assert await SimEngine(world).fetch_elected_master() == first.name


async def test_excluding_all_voters_keeps_current_master() -> None:
    world = make_simulated_cluster(IndexSpec("books", replicas=0), nodes=1)
    exclude_from_voting(world, list_node_names(world)[0])
    assert world.elected == list_node_names(world)[0]


async def test_simulator_reports_lost_writes() -> None:
    world = make_simulated_cluster(IndexSpec("books", replicas=1))
    world.write()
    assert world.count_lost_writes() == {}
    holders = [copy.node or "" for copy in world.copies]
    for name in holders:
        world.stop(world.nodes[name])
    assert world.count_lost_writes() == {}, "the disks still have the document"
    world.nodes[holders[0]].set_aside["t"], world.nodes[holders[0]].disk = world.nodes[holders[0]].disk, {}
    world.nodes[holders[1]].disk.clear()
    assert world.count_lost_writes() == {}
    assert world.count_lost_writes(without=holders[0]) == {("books", 0): 1}


async def test_stale_copy_never_becomes_primary() -> None:
    world = make_simulated_cluster(IndexSpec("books", replicas=1))
    primary, replica = (world.nodes[copy.node or ""] for copy in world.copies)
    world.write()
    world.stop(replica)
    world.write()
    world.stop(primary)
    world.start(replica)
    await world.clock.sleep(120)
    world.advance()
    assert world.find_primary(("books", 0)) is None, "the copy lacks an acknowledged write"
    assert (await SimEngine(world).fetch_health()).status is Health.RED
    world.start(primary)
    await world.clock.sleep(120)
    assert await wait_until_stable(world)
    assert world.count_lost_writes() == {}


async def test_hung_node_leaves_cluster_after_timeout() -> None:
    world = make_simulated_cluster(IndexSpec("books"))
    last = list_node_names(world)[2]
    world.hang_node(last)
    await world.clock.sleep(20)
    engine = SimEngine(world)
    assert (await engine.fetch_members()).unresponsive_names == (last,)
    assert not await engine.is_reachable(last)
    await world.clock.sleep(15)
    assert last not in {node.name for node in await engine.fetch_nodes()}
    world.unhang_node(last)
    await world.clock.sleep(5)
    assert last in {node.name for node in await engine.fetch_nodes()}


async def test_auto_expand_replicas_follows_available_nodes() -> None:
    world = make_simulated_cluster(IndexSpec(".all", replicas=2, settings={"index.auto_expand_replicas": "0-all"}))
    first = list_node_names(world)[0]
    world.put_cluster_setting("transient", EXCLUDE, first)
    assert await wait_until_stable(world)
    assert {copy.node for copy in world.copies} == set(list_node_names(world)[1:])
    world.put_cluster_setting("transient", EXCLUDE, None)
    assert await wait_until_stable(world)
    assert len(world.copies) == 3


async def test_simulator_rejects_unknown_settings() -> None:
    world = make_simulated_cluster(IndexSpec("books"))
    engine = SimEngine(world)
    with pytest.raises(EngineError, match="unknown setting") as refused:
        await engine.put_setting("persistent", "no.such.setting", "1")
    assert refused.value.status == 400
    world.persistent["archived.old.key"] = "1"
    with pytest.raises(EngineError, match=r"archived\.old\.key"):
        await engine.put_setting("transient", REBALANCE, "none")
    await engine.put_setting("persistent", "archived.*", None)
    await engine.put_setting("transient", REBALANCE, "none")
    assert (world.persistent, world.transient) == ({}, {REBALANCE: "none"})


async def test_old_node_cannot_join_newer_cluster() -> None:
    world = make_simulated_cluster(IndexSpec("books"))
    late = world.nodes[list_node_names(world)[2]]
    world.stop(late)
    for name in list_node_names(world)[:2]:
        world.nodes[name].version = NEW
    world.start(late)
    await world.clock.sleep(60)
    world.advance()
    assert not late.up
    assert "refused to join" in late.log[-1]


async def test_simulation_advances_during_long_poll() -> None:
    """Concurrent readers see the same cluster, and a long poll returns as soon as its condition is met."""
    world = make_simulated_cluster(IndexSpec("books", replicas=0, copy_bytes=80 * MIB))
    world.put_cluster_setting("transient", EXCLUDE, world.copies[0].node)
    one, two = SimEngine(world), SimEngine(world)
    first, second = await asyncio.gather(
        one.fetch_health(wait_stable=True, timeout_s=100), two.fetch_health(wait_stable=True, timeout_s=0.5)
    )
    assert (first.timed_out, second.timed_out) == (False, True)
    assert world.nodes[list_node_names(world)[0]].engine is EngineKind.OPENSEARCH


async def test_invariant_detects_deletion_of_needed_data(tmp_path: Path) -> None:
    world = make_simulated_cluster(IndexSpec("books", replicas=0))
    invariants = Invariants(world, VirtualClock(), tmp_path / "none.db", "3.4.0")
    node = world.nodes[world.copies[0].node or ""]
    world.write()
    world.stop(node)
    node.set_aside["task"], node.disk = node.disk, {}
    invariants._check_data_deletion(list_node_names(world)[-1])
    assert invariants.violations == [], "no shard needs another node's old data"
    invariants._check_data_deletion(node.name)
    assert "acknowledged writes are missing: 1 of books[0]" in invariants.violations[0]


async def test_liveness_check_returns_false_if_request_is_lost() -> None:

    class FailingInterceptor(NullInterceptor):
        async def before_call(self, call: str, where: str, *, effect: bool) -> None:
            raise EngineError(f"{call} {where} is lost ({effect})")

    world = make_simulated_cluster(IndexSpec("books"))
    assert await SimEngine(world).is_reachable(list_node_names(world)[0])
    assert not await SimEngine(world, FailingInterceptor()).is_reachable(list_node_names(world)[0])


@pytest.mark.parametrize(("delay", "seconds"), [("30s", 30), ("5m", 300), ("500ms", 0.5), ("0", 0), ("1h", 3600)])
async def test_replicas_wait_for_the_configured_delay_after_a_node_leaves(delay: str, seconds: float) -> None:
    world = make_simulated_cluster(IndexSpec("books", primaries=3, replicas=1))
    world.indices["books"].settings["index.unassigned.node_left.delayed_timeout"] = delay
    node = world.nodes[list_node_names(world)[-1]]
    copies = world.list_node_copies(node.name)
    movement.handle_node_left(world, node)
    assert {copy.delayed_until_s - world.now_s for copy in copies} == {seconds}
