"""Tests of zone migrations, node replacements and batched upgrades on real nodes, under client load."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from shardlift.demo.client import Call
from shardlift.model import InstanceType, Node, Strategy, Task, TaskKind
from shardlift.model.requests import NodeGroup
from tests.support.engine.cluster import say
from tests.support.engine.loaded_cluster import AWARENESS, LoadedCluster, ess, loaded_cluster, upgrade

pytestmark = pytest.mark.timeout(900)

A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
AWARE: dict[str, object] = {f"{AWARENESS}.attributes": "zone"}
FORCED = f"{AWARENESS}.force.zone.values"


async def same_nodes(real: LoadedCluster, *, processes: dict[str, str], gone: set[str]) -> None:
    """Assert that all nodes kept id, name and address, and that only the nodes in `gone` have a new process."""
    identity = [(node.id, node.name, node.address, node.http_port) for node in real.stage.cluster.nodes]
    assert [(node.id, node.name, node.address, node.http_port) for node in (await real.now()).nodes] == identity
    now = {name: one["ephemeral_id"] for name, one in (await real.members()).items()}
    assert {name for name in now if now[name] != processes[name]} == gone


async def processes_of(real: LoadedCluster) -> dict[str, str]:
    return {name: one["ephemeral_id"] for name, one in (await real.members()).items()}


async def change_of_zones(
    real: LoadedCluster, migrate_type: str, source: str, target: str, inst_type: str = "ess"
) -> tuple[Task, dict[str, Any]]:
    """Run a zone migration through the CSS API under load. Return the task and its final details from the API."""
    body = {
        "source_az": source,
        "target_az": target,
        "migrate_type": migrate_type,
        "agency": "css_agency",
        "indices_backup_check": False,
    }

    async def act() -> Task:
        await real.css("POST", f"/inst-type/{inst_type}/azmigrate", body)
        begun = await real.detail("AZ_MIGRATION")
        assert begun["status"] == "RUNNING"
        return await real.drive()

    task = await real.under_load(act)
    shown = await real.detail("AZ_MIGRATION")
    assert (task.kind, shown["status"]) == (TaskKind.AZ_MIGRATION, "SUCCESS")
    asked = {"instType": inst_type, "migrateType": migrate_type, "sourceAz": source, "targetAz": target}
    assert json.loads(shown["migrateParam"]) == asked
    return task, shown


def names_in(nodes: Sequence[Node], zone: str) -> set[str]:
    return {node.name for node in nodes if node.zone == zone}


async def assert_final_zones(real: LoadedCluster, shown: dict[str, Any]) -> None:
    """Assert that `finalAzInfoMap`, the engine and the database have the same zones."""
    final = {zone: {*names.split(",")} for zone, names in json.loads(shown["finalAzInfoMap"]).items()}
    engine: dict[str, set[str]] = {}
    for name, one in (await real.members()).items():
        engine.setdefault(one["zone"], set()).add(name)
    rows = (await real.now()).nodes
    assert final == engine == {zone: names_in(rows, zone) for zone in engine}


async def test_one_zone_moves_with_forced_awareness() -> None:
    async with loaded_cluster(ess(3), zones=(A, B, C), settings={**AWARE, FORCED: f"{A},{B},{C}"}) as real:
        before, processes = await real.settings(), await processes_of(real)
        movers = names_in(real.stage.cluster.nodes, C)
        task, shown = await change_of_zones(real, "az_migrate", C, D)
        assert {*task.total} == movers
        assert task.bytes_moved > 0
        await assert_final_zones(real, shown)
        await same_nodes(real, processes=processes, gone=movers)
        assert {*(await real.members()).keys()} == {node.name for node in real.stage.cluster.nodes}
        assert {one["zone"] for one in (await real.members()).values()} == {A, B, D}
        spread = await real.zones_of_copies()
        assert all(len(set(zones)) == len(zones) == 2 for zones in spread.values()), spread
        assert any(D in zones for zones in spread.values()), "the moved node has copies"
        after = {**before, "persistent": {**before["persistent"], FORCED: f"{A},{B},{D}"}}
        assert await real.settings() == after, "only the forced zones changed"


@pytest.mark.parametrize("aware", [True, False], ids=["aware", "unaware"])
async def test_one_zone_becomes_three(aware: bool) -> None:
    """Allocation awareness ends up enabled, whether or not it was enabled before."""
    async with loaded_cluster(ess(3), zones=(A,), settings=AWARE if aware else {}) as real:
        before, processes = await real.settings(), await processes_of(real)
        task, shown = await change_of_zones(real, "multi_az_change", A, f"{A},{B},{C}")
        assert len(task.total) == 2, "one node can stay"
        await assert_final_zones(real, shown)
        await same_nodes(real, processes=processes, gone={*task.total})
        assert Counter(one["zone"] for one in (await real.members()).values()) == {A: 1, B: 1, C: 1}
        spread = await real.zones_of_copies()
        assert all(len(set(zones)) == len(zones) == 2 for zones in spread.values()), spread
        assert await real.settings() == {**before, "persistent": {**before["persistent"], **AWARE}}


async def _killed(real: LoadedCluster, node: Node) -> None:
    """Kill the node, wait until it has left the cluster, and delete its data."""
    process = await real.stage.service.backend.driver("local").process(node)
    assert process is not None
    os.kill(process.pid, signal.SIGKILL)
    gone = "/_cluster/health?wait_for_nodes=2&timeout=60s"
    assert not (await real.rest("GET", gone))["timed_out"]
    await asyncio.to_thread(shutil.rmtree, real.folder(node) / "data")


@pytest.mark.parametrize("migrate_data", [True, False])
async def test_shardlift_replaces_a_killed_node_without_its_disk(migrate_data: bool) -> None:
    async with loaded_cluster(ess(3), zones=(A, B, C), settings=AWARE) as real:
        before, processes, elected = await real.settings(), await processes_of(real), await real.elected()
        lost = next(node for node in real.stage.cluster.nodes if node.name != elected)

        async def act() -> Task:
            await _killed(real, lost)
            query = "" if migrate_data else "?migrateData=false"
            await real.css("PUT", f"/instance/{lost.id}/replace{query}")
            assert (await real.detail("REPLACING"))["status"] == "RUNNING"
            return await real.drive()

        task = await real.under_load(act)
        assert (task.kind, task.total) == (TaskKind.REPLACING, (lost.name,))
        assert (await real.detail("REPLACING"))["status"] == "SUCCESS"
        await same_nodes(real, processes=processes, gone={lost.name})
        health = await real.rest("GET", "/_cluster/health?wait_for_status=green&timeout=60s")
        assert (health["status"], health["number_of_nodes"]) == ("green", 3)
        assert await real.settings() == before


_STARTED = re.compile(r"^\[(\S+?)\s*\].*\] started", re.MULTILINE)


def boots(log: Path) -> list[datetime]:
    """Return the start times recorded in a node's log, oldest first."""
    stamp = "%Y-%m-%dT%H:%M:%S,%f"
    return [datetime.strptime(found, stamp) for found in _STARTED.findall(log.read_text())]  # noqa: DTZ007


def cluster_log(real: LoadedCluster, node: Node) -> Path:
    return real.folder(node) / "logs" / f"{node.cluster_id}.log"


def span(task: Task, node: str) -> tuple[datetime, datetime]:
    """Return the times at which the node stopped and rejoined, according to the journal."""
    rows = {row.order: row for row in task.steps if row.node == node}
    stop, rejoin = rows[STOP].begin, rows[REJOIN].end
    assert stop is not None
    assert rejoin is not None
    return stop, rejoin


STOP, REJOIN = 6, 11


async def test_dedicated_masters_come_after_data_nodes_and_the_elected_one_last() -> None:
    groups = (ess(3), NodeGroup(InstanceType.MASTER, 3))
    async with loaded_cluster(*groups, zones=(A, B, C), settings=AWARE, strategy=Strategy.IN_PLACE) as real:
        before, processes, elected = await real.settings(), await processes_of(real), await real.elected()
        kinds = {node.name: node.instance_type for node in real.stage.cluster.nodes}
        assert kinds[elected] is InstanceType.MASTER
        task, _ = await upgrade(real)
        assert [kinds[name] for name in task.total] == [InstanceType.ESS] * 3 + [InstanceType.MASTER] * 3
        assert task.total[-1] == elected
        done = [node for node, order, what in real.events if (order, what) == (12, "journaled")]
        assert done == [*task.total], "the executor followed the plan"
        logs = {node.name: boots(cluster_log(real, node)) for node in real.stage.cluster.nodes}
        say(f"boots by the nodes' own logs: {logs}")
        assert all(len(times) == 2 for times in logs.values()), "the task started each node once"
        second = {name: times[1] for name, times in logs.items()}
        assert sorted(second, key=second.__getitem__) == [*task.total], "the nodes' own logs show the same order"
        await same_nodes(real, processes=processes, gone={*kinds})
        assert await real.elected() != elected, "the mastership has moved"
        assert await real.settings() == before


@dataclass(frozen=True)
class Votes:
    """The names of the master-eligible and voting nodes at one moment. Absent voters are listed by ID."""

    members: frozenset[str]
    voters: frozenset[str]
    excluded: frozenset[str]


async def votes(real: LoadedCluster, masters: frozenset[str]) -> Votes | None:
    """Return the current voting state, or None if no node responds, for example during an election."""
    path = "/_cluster/state/nodes,metadata?filter_path=nodes.*.name,metadata.cluster_coordination"
    outcome = await real.client.call(Call("GET", path))
    if not outcome.ok:
        return None
    names = {key: one["name"] for key, one in outcome.body["nodes"].items()}
    found = outcome.body["metadata"]["cluster_coordination"]
    return Votes(
        members=frozenset(name for name in names.values() if name in masters or "-spare-" in name),
        voters=frozenset(names.get(one, one) for one in found["last_committed_config"]),
        excluded=frozenset(one["node_name"] for one in found.get("voting_config_exclusions", ())),
    )


async def sampled(real: LoadedCluster, masters: frozenset[str], seen: list[Votes], over: asyncio.Event) -> None:
    """Sample the voting state about ten times per second until the event is set."""
    while not over.is_set():
        look = await votes(real, masters)
        if look is not None:
            seen.append(look)
        with suppress(TimeoutError):
            await asyncio.wait_for(over.wait(), 0.1)


async def test_a_temporary_master_votes_while_masters_move_to_three_zones() -> None:
    """Data nodes stay in one zone, so awareness stays off."""
    async with loaded_cluster(ess(3), NodeGroup(InstanceType.MASTER, 3), zones=(A,)) as real:
        before, processes = await real.settings(), await processes_of(real)
        masters = frozenset(n.name for n in real.stage.cluster.nodes if n.instance_type is InstanceType.MASTER)
        seen: list[Votes] = []
        over = asyncio.Event()
        sampling = asyncio.create_task(sampled(real, masters, seen, over))
        try:
            task, shown = await change_of_zones(real, "multi_az_change", A, f"{A},{B},{C}", "ess-master")
        finally:
            over.set()
            await sampling
        moved = {*task.total}
        extra = task.plan.nodes[0].spare
        say(f"{len(seen)} looks; {Counter((len(one.members), len(one.voters & one.members)) for one in seen)}")
        assert extra is not None
        assert (len(moved), moved < masters) == (2, True), "one master can stay"
        assert len(seen) > 100
        assert {len(one.members) for one in seen} == {3, 4}, "three masters at any moment"
        assert all(2 * len(one.voters & one.members) > len(one.voters) for one in seen)
        for name in moved:
            away = [one for one in seen if name not in one.members]
            assert away, f"{name} was away"
            assert all(extra in one.members for one in away)
            assert any(len(one.voters & one.members) == 3 for one in away), f"three vote while {name} is away"
        assert seen[-1].members == masters
        end = await votes(real, masters)
        assert end == Votes(masters, masters, frozenset())
        assert await real.stage.service.store.spares(real.stage.cluster.id) == ()
        assert not (real.stage.settings.nodes_path / real.stage.cluster.id / extra).exists()
        assert Counter(n.zone for n in (await real.now()).nodes if n.name in masters) == {A: 1, B: 1, C: 1}
        final = {zone: {*names.split(",")} for zone, names in json.loads(shown["finalAzInfoMap"]).items()}
        zones = {name: one["zone"] for name, one in (await real.members()).items()}
        assert final == {zone: {name for name in masters if zones[name] == zone} for zone in (A, B, C)}
        await same_nodes(real, processes=processes, gone=moved)
        assert await real.settings() == before


@pytest.mark.parametrize(
    ("masters", "sizes", "voters"), [(3, [2, 2, 2, 1, 1, 1], 3), (0, [2, 2, 2], 5)], ids=["masters", "plain"]
)
async def test_six_nodes_stop_zone_by_zone(masters: int, sizes: list[int], voters: int) -> None:
    """Two of three dedicated masters never stop together, but two of six master-eligible nodes can."""
    groups = (ess(6), *([NodeGroup(InstanceType.MASTER, masters)] if masters else []))
    async with loaded_cluster(*groups, zones=(A, B, C), settings=AWARE, strategy=Strategy.IN_PLACE) as real:
        before, processes, elected = await real.settings(), await processes_of(real), await real.elected()
        zone = {node.name: node.zone for node in real.stage.cluster.nodes}
        task, shown = await upgrade(real, batch_size=2)
        batches = [tuple(node.name for node in batch) for batch in task.plan.batches]
        say(f"batches {batches}; shown {[one['currentBatchNodes'] for one in shown]}")
        pairs = [batch for batch in batches if len(batch) == 2]
        data = {node.name for node in real.stage.cluster.nodes if node.instance_type is InstanceType.ESS}
        assert [len(batch) for batch in batches] == sizes, "data nodes stop in pairs"
        assert {name for batch in pairs for name in batch} == data
        assert all(len({zone[name] for name in batch}) == 1 for batch in batches)
        assert {one["batchSize"] for one in shown} == {2}
        current = {one["currentBatchNodes"] for one in shown}
        assert {",".join(batch) for batch in pairs} <= current
        for one, other in pairs:
            (begun, ended), (begun_too, ended_too) = span(task, one), span(task, other)
            assert max(begun, begun_too) < min(ended, ended_too), "both nodes were away at the same time"
        ends = [(min(span(task, name)[0] for name in one), max(span(task, name)[1] for name in one)) for one in batches]
        assert all(ended <= begun for (_, ended), (begun, _) in pairwise(ends)), "one after the other"
        await same_nodes(real, processes=processes, gone={*zone})
        assert await real.settings() == before
        assert task.total[-1] == elected
        assert await real.elected() not in batches[-1], "the new master is not in the last batch"
        voting = (await real.rest("GET", "/_cluster/state/metadata"))["metadata"]["cluster_coordination"]
        assert (len(voting["last_committed_config"]), voting["voting_config_exclusions"]) == (voters, [])
