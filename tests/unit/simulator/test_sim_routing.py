"""Tests that the simulator's lookup tables always match a full scan of the shard copies."""

from collections.abc import Callable
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import CopyState, ShardCopy
from shardlift.simulator import movement
from shardlift.simulator.builder import build_world
from shardlift.simulator.deciders import (
    find_allocation_blockers,
    find_reasons_to_move,
    is_copy_blocked,
    is_node_blocked,
)
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB, IndexSpec, SimShardCopy
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import make_cluster
from trials.virtual_time import VirtualClock, run_in_virtual_time

_ALLOCATION = "cluster.routing.allocation"
_SPECS = (
    IndexSpec("books", primaries=3, replicas=1, copy_bytes=300 * MIB),
    IndexSpec("logs", primaries=2, replicas=2, copy_bytes=20 * MIB),
    IndexSpec(".all", replicas=3, copy_bytes=MIB, settings={"index.auto_expand_replicas": "0-all"}),
)

Change = Callable[[SimWorld, str], None]


def _make_setting_change(key: str, value: str | None) -> Change:
    return lambda world, node: world.put_cluster_setting("transient", key, value and value.replace("NODE", node))


def _kill_node(world: SimWorld, name: str) -> None:
    if world.nodes[name].up and world.nodes[name].pid is not None:
        world.kill_node(name)


def _start_node(world: SimWorld, name: str) -> None:
    if world.nodes[name].pid is None:
        world.start(world.nodes[name])


def _create_index(world: SimWorld, name: str) -> None:
    if "more" not in world.indices and any(node.up for node in world.nodes.values()):
        pin = {"index.routing.allocation.exclude._name": name}
        world.create_index(IndexSpec("more", primaries=2, replicas=1, copy_bytes=50 * MIB, settings=pin))


def _delete_index(world: SimWorld, _name: str) -> None:
    if "more" in world.indices:
        world.delete_index("more")


CHANGES: dict[str, Change] = {
    "exclude": _make_setting_change(f"{_ALLOCATION}.exclude._name", "NODE"),
    "include": _make_setting_change(f"{_ALLOCATION}.exclude._name", None),
    "hold": _make_setting_change(f"{_ALLOCATION}.enable", "primaries"),
    "let go": _make_setting_change(f"{_ALLOCATION}.enable", None),
    "high below low": _make_setting_change(f"{_ALLOCATION}.disk.watermark.high", "21%"),
    "high as it was": _make_setting_change(f"{_ALLOCATION}.disk.watermark.high", None),
    "more recoveries": _make_setting_change(f"{_ALLOCATION}.node_concurrent_recoveries", "8"),
    "zones": _make_setting_change(f"{_ALLOCATION}.awareness.attributes", "zone"),
    "pin": lambda world, node: world.put_index_setting("books", "index.routing.allocation.require._name", node),
    "unpin": lambda world, _node: world.put_index_setting("books", "index.routing.allocation.require._name", None),
    "no replicas": lambda world, _node: world.put_index_setting("logs", "index.number_of_replicas", "0"),
    "replicas": lambda world, _node: world.put_index_setting("logs", "index.number_of_replicas", "2"),
    "fill": lambda world, node: world.fill_disk(node),
    "free": lambda world, node: world.free_disk(node),
    "snapshot": lambda world, _node: world.start_snapshot(),
    "no snapshot": lambda world, _node: world.end_snapshot(),
    "write": lambda world, _node: world.write(),
    "stop": lambda world, node: world.stop(world.nodes[node]),
    "kill": _kill_node,
    "start": _start_node,
    "create": _create_index,
    "delete": _delete_index,
}

Step = tuple[str, int, float]
steps = st.lists(
    st.tuples(st.sampled_from(sorted(CHANGES)), st.integers(0, 3), st.sampled_from([0.0, 0.3, 5.0, 20.0, 90.0])),
    min_size=1,
    max_size=25,
)


@pytest.mark.long
@pytest.mark.slow
@settings(max_examples=15)
@given(steps)
def test_lookup_tables_match_full_scan(walk: list[Step]) -> None:
    """Checking the lookup tables also refreshes them, so the result is compared with a run that has no checks."""
    quick = run_in_virtual_time(_run_steps(walk, _skip_check))
    assert quick == run_in_virtual_time(_run_steps(walk, _assert_tables_match_scan))
    with (
        patch.object(movement, "find_relocation_candidates", lambda world: [*world.copies]),
        patch.object(movement, "is_copy_blocked", lambda _world, _copy: False),
        patch.object(movement, "is_node_blocked", lambda _world, _node: False),
    ):
        assert quick == run_in_virtual_time(_run_steps(walk, _skip_check)), "a reroute needs only the tables"


def _skip_check(_world: SimWorld) -> None: ...


async def _run_steps(walk: list[Step], check: Callable[[SimWorld], None]) -> list[str]:
    """Apply the steps, and return the events and the location of every shard copy after each step."""
    # Use small disks so that the watermarks take effect.
    disk_bytes = 3000 * MIB
    world = build_world(make_cluster("p", 4, ("a", "b")), VirtualClock(), indices=_SPECS, disk_bytes=disk_bytes)
    names, trace = list(world.nodes), []

    def record_event(line: str) -> None:
        trace.append(line)
        check(world)

    world.on_event = record_event
    for change, node, wait_s in walk:
        CHANGES[change](world, names[node])
        check(world)
        await world.clock.sleep(wait_s)
        world.advance()
        check(world)
        trace += [f"{copy.label} {copy.state} {copy.node} {copy.target} {copy.aid}" for copy in world.copies]
    return trace


def _assert_tables_match_scan(world: SimWorld) -> None:
    copies, routing = world.copies, world.routing
    assert [copy.number for copy in copies] == list(range(len(copies)))
    for name in [*world.nodes, "nobody"]:
        placed = [copy for copy in copies if name in (copy.node, copy.target)]
        assert world.list_node_copies(name) == [copy for copy in copies if copy.node == name]
        assert sorted(world.get_allocated_copies(name), key=lambda copy: copy.number) == placed
        tally = world.get_node_usage(name)
        assert (tally.copies, tally.bytes) == (
            len(placed),
            sum(world.indices[copy.index].copy_bytes for copy in placed),
        )
    for group in world.shards:
        assert world.get_shard_copies(group) == [copy for copy in copies if copy.group == group]
    assert routing.list_unassigned() == [copy for copy in copies if copy.node is None]
    for state in CopyState:
        assert routing.count(state) == sum(copy.state is state for copy in copies)
    for sizes in (False, True):
        expected = tuple(_build_expected_copy(world, copy, sizes=sizes) for copy in copies)
        assert routing.observe_copies(copies, world.indices, sizes=sizes) == expected
    _assert_deciders_match_scan(world)


def _assert_deciders_match_scan(world: SimWorld) -> None:
    for key in (f"{_ALLOCATION}.exclude._name", f"{_ALLOCATION}.enable"):
        assert world.effective_settings.get(key) == world.get_setting(key)
    started = [copy for copy in world.copies if copy.state is CopyState.STARTED]
    candidates = movement.find_relocation_candidates(world)
    assert [copy for copy in candidates if copy in started and find_reasons_to_move(world, copy)] == [
        copy for copy in started if find_reasons_to_move(world, copy)
    ]
    closed = {name for name, node in world.nodes.items() if is_node_blocked(world, node)}
    for copy in world.copies:
        stays = is_copy_blocked(world, copy)
        for node in world.nodes.values() if stays or closed else ():
            if stays or node.name in closed:
                assert find_allocation_blockers(world, copy, node), "a decider that forbids all copies forbids each"


def _build_expected_copy(world: SimWorld, copy: SimShardCopy, *, sizes: bool) -> ShardCopy:
    size_bytes = world.indices[copy.index].copy_bytes if sizes and copy.node else None
    placement = copy.state, copy.node, copy.target
    return ShardCopy(copy.index, copy.shard, copy.primary, *placement, size_bytes, copy.reason, is_new=copy.is_new)


async def _fetch_node_stats(world: SimWorld) -> dict[str, tuple[str, int | None, int | None, float | None]]:
    seen = await SimEngine(world).fetch_nodes()
    return {node.name: (str(node.version), node.disk_available_bytes, node.write_total, node.load_1m) for node in seen}


def test_engine_reports_current_node_stats() -> None:
    async def run_scenario() -> None:
        world = build_world(make_cluster("p", 3, ("a",)), VirtualClock(), indices=_SPECS[:1])
        first = world.nodes[next(iter(world.nodes))]
        before = await _fetch_node_stats(world)
        world.write()
        world.fill_disk(first.name)
        world.nodes[first.name].version = world.nodes[first.name].version.__class__(9, 0, 0)
        first.load_1m = 1.5
        after = await _fetch_node_stats(world)
        assert before[first.name] != after[first.name]
        assert after[first.name] == ("9.0.0", first.disk_bytes - world.get_used_bytes(first), first.writes, 1.5)

    run_in_virtual_time(run_scenario())
