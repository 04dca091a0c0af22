"""Tests of zone migrations, node replacements and batched upgrades on real nodes, under client load."""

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

from shardlift.demo.client import ClientRequest
from shardlift.model import InstanceType, Node, Strategy, Task, TaskKind
from shardlift.model.requests import NodeGroup
from tests.support.engine.cluster import log_progress
from tests.support.engine.loaded_cluster import (
    AWARENESS,
    LoadedCluster,
    make_data_node_group,
    run_loaded_cluster,
    upgrade_under_load,
)

pytestmark = pytest.mark.timeout(900)

A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
AWARE: dict[str, object] = {f"{AWARENESS}.attributes": "zone"}
FORCED = f"{AWARENESS}.force.zone.values"


async def assert_node_identities_unchanged(real: LoadedCluster, *, processes: dict[str, str], gone: set[str]) -> None:
    """Assert that all nodes kept id, name and address, and that only the nodes in `gone` have a new process."""
    identity = [(node.id, node.name, node.address, node.http_port) for node in real.stage.cluster.nodes]
    assert [
        (node.id, node.name, node.address, node.http_port) for node in (await real.reload_cluster()).nodes
    ] == identity
    now = {name: node["ephemeral_id"] for name, node in (await real.fetch_nodes()).items()}
    assert {name for name in now if now[name] != processes[name]} == gone


async def fetch_ephemeral_ids(real: LoadedCluster) -> dict[str, str]:
    return {name: node["ephemeral_id"] for name, node in (await real.fetch_nodes()).items()}


async def migrate_zones(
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

    async def run_migration() -> Task:
        await real.request_css_api("POST", f"/inst-type/{inst_type}/azmigrate", body)
        started = await real.fetch_upgrade_detail("AZ_MIGRATION")
        assert started["status"] == "RUNNING"
        return await real.run_tasks()

    task = await real.run_under_load(run_migration)
    detail = await real.fetch_upgrade_detail("AZ_MIGRATION")
    assert (task.kind, detail["status"]) == (TaskKind.AZ_MIGRATION, "SUCCESS")
    expected = {"instType": inst_type, "migrateType": migrate_type, "sourceAz": source, "targetAz": target}
    assert json.loads(detail["migrateParam"]) == expected
    return task, detail


def get_node_names_in_zone(nodes: Sequence[Node], zone: str) -> set[str]:
    return {node.name for node in nodes if node.zone == zone}


async def assert_final_zones(real: LoadedCluster, detail: dict[str, Any]) -> None:
    """Assert that `finalAzInfoMap`, the engine and the database have the same zones."""
    final = {zone: {*names.split(",")} for zone, names in json.loads(detail["finalAzInfoMap"]).items()}
    engine: dict[str, set[str]] = {}
    for name, node in (await real.fetch_nodes()).items():
        engine.setdefault(node["zone"], set()).add(name)
    rows = (await real.reload_cluster()).nodes
    assert final == engine == {zone: get_node_names_in_zone(rows, zone) for zone in engine}


async def test_zone_migration_updates_forced_awareness() -> None:
    async with run_loaded_cluster(
        make_data_node_group(3), zones=(A, B, C), settings={**AWARE, FORCED: f"{A},{B},{C}"}
    ) as real:
        before, processes = await real.fetch_settings(), await fetch_ephemeral_ids(real)
        movers = get_node_names_in_zone(real.stage.cluster.nodes, C)
        task, detail = await migrate_zones(real, "az_migrate", C, D)
        assert {*task.total} == movers
        assert task.bytes_moved > 0
        await assert_final_zones(real, detail)
        await assert_node_identities_unchanged(real, processes=processes, gone=movers)
        assert {*(await real.fetch_nodes()).keys()} == {node.name for node in real.stage.cluster.nodes}
        assert {node["zone"] for node in (await real.fetch_nodes()).values()} == {A, B, D}
        spread = await real.fetch_shard_zones()
        assert all(len(set(zones)) == len(zones) == 2 for zones in spread.values()), spread
        assert any(D in zones for zones in spread.values()), "the moved node has copies"
        after = {**before, "persistent": {**before["persistent"], FORCED: f"{A},{B},{D}"}}
        assert await real.fetch_settings() == after, "only the forced zones changed"


@pytest.mark.parametrize("aware", [True, False], ids=["aware", "unaware"])
async def test_cluster_expands_from_one_zone_to_three(aware: bool) -> None:
    """Allocation awareness ends up enabled, whether or not it was enabled before."""
    async with run_loaded_cluster(make_data_node_group(3), zones=(A,), settings=AWARE if aware else {}) as real:
        before, processes = await real.fetch_settings(), await fetch_ephemeral_ids(real)
        task, detail = await migrate_zones(real, "multi_az_change", A, f"{A},{B},{C}")
        assert len(task.total) == 2, "one node can stay"
        await assert_final_zones(real, detail)
        await assert_node_identities_unchanged(real, processes=processes, gone={*task.total})
        assert Counter(node["zone"] for node in (await real.fetch_nodes()).values()) == {A: 1, B: 1, C: 1}
        spread = await real.fetch_shard_zones()
        assert all(len(set(zones)) == len(zones) == 2 for zones in spread.values()), spread
        assert await real.fetch_settings() == {**before, "persistent": {**before["persistent"], **AWARE}}


async def _destroy_node(real: LoadedCluster, node: Node) -> None:
    """Kill the node, wait until it has left the cluster, and delete its data."""
    process = await real.stage.service.backend.get_driver("local").find_process(node)
    assert process is not None
    os.kill(process.pid, signal.SIGKILL)
    gone = "/_cluster/health?wait_for_nodes=2&timeout=60s"
    assert not (await real.request_engine("GET", gone))["timed_out"]
    await asyncio.to_thread(shutil.rmtree, real.get_node_dir(node) / "data")


@pytest.mark.parametrize("migrate_data", [True, False])
async def test_dead_node_with_lost_data_is_replaced(migrate_data: bool) -> None:
    async with run_loaded_cluster(make_data_node_group(3), zones=(A, B, C), settings=AWARE) as real:
        before, processes, elected = (
            await real.fetch_settings(),
            await fetch_ephemeral_ids(real),
            await real.fetch_elected_master(),
        )
        lost = next(node for node in real.stage.cluster.nodes if node.name != elected)

        async def replace_dead_node() -> Task:
            await _destroy_node(real, lost)
            query = "" if migrate_data else "?migrateData=false"
            await real.request_css_api("PUT", f"/instance/{lost.id}/replace{query}")
            assert (await real.fetch_upgrade_detail("REPLACING"))["status"] == "RUNNING"
            return await real.run_tasks()

        task = await real.run_under_load(replace_dead_node)
        assert (task.kind, task.total) == (TaskKind.REPLACING, (lost.name,))
        assert (await real.fetch_upgrade_detail("REPLACING"))["status"] == "SUCCESS"
        await assert_node_identities_unchanged(real, processes=processes, gone={lost.name})
        health = await real.request_engine("GET", "/_cluster/health?wait_for_status=green&timeout=60s")
        assert (health["status"], health["number_of_nodes"]) == ("green", 3)
        assert await real.fetch_settings() == before


_STARTED = re.compile(r"^\[(\S+?)\s*\].*\] started", re.MULTILINE)


def read_start_times(log: Path) -> list[datetime]:
    """Return the start times recorded in a node's log, oldest first."""
    stamp = "%Y-%m-%dT%H:%M:%S,%f"
    return [datetime.strptime(timestamp, stamp) for timestamp in _STARTED.findall(log.read_text())]  # noqa: DTZ007


def get_node_log_path(real: LoadedCluster, node: Node) -> Path:
    return real.get_node_dir(node) / "logs" / f"{node.cluster_id}.log"


def get_downtime_interval(task: Task, node: str) -> tuple[datetime, datetime]:
    """Return the times at which the node stopped and rejoined, according to the journal."""
    rows = {row.order: row for row in task.steps if row.node == node}
    stop, rejoin = rows[STOP].begin, rows[REJOIN].end
    assert stop is not None
    assert rejoin is not None
    return stop, rejoin


STOP, REJOIN = 6, 11


async def test_data_nodes_are_upgraded_first_and_elected_master_last() -> None:
    groups = (make_data_node_group(3), NodeGroup(InstanceType.MASTER, 3))
    async with run_loaded_cluster(*groups, zones=(A, B, C), settings=AWARE, strategy=Strategy.IN_PLACE) as real:
        before, processes, elected = (
            await real.fetch_settings(),
            await fetch_ephemeral_ids(real),
            await real.fetch_elected_master(),
        )
        kinds = {node.name: node.instance_type for node in real.stage.cluster.nodes}
        assert kinds[elected] is InstanceType.MASTER
        task, _ = await upgrade_under_load(real)
        assert [kinds[name] for name in task.total] == [InstanceType.ESS] * 3 + [InstanceType.MASTER] * 3
        assert task.total[-1] == elected
        done = [node for node, order, event in real.events if (order, event) == (12, "journaled")]
        assert done == [*task.total], "the executor followed the plan"
        logs = {node.name: read_start_times(get_node_log_path(real, node)) for node in real.stage.cluster.nodes}
        log_progress(f"boots by the nodes' own logs: {logs}")
        assert all(len(times) == 2 for times in logs.values()), "the task started each node once"
        second = {name: times[1] for name, times in logs.items()}
        assert sorted(second, key=second.__getitem__) == [*task.total], "the nodes' own logs show the same order"
        await assert_node_identities_unchanged(real, processes=processes, gone={*kinds})
        assert await real.fetch_elected_master() != elected, "a different master was elected"
        assert await real.fetch_settings() == before


@dataclass(frozen=True)
class VotingSample:
    """The names of the master-eligible and voting nodes at one moment. Absent voters are listed by ID."""

    members: frozenset[str]
    voters: frozenset[str]
    excluded: frozenset[str]


async def fetch_voting_sample(real: LoadedCluster, masters: frozenset[str]) -> VotingSample | None:
    """Return the current voting state, or None if no node responds, for example during an election."""
    path = "/_cluster/state/nodes,metadata?filter_path=nodes.*.name,metadata.cluster_coordination"
    outcome = await real.client.send_request(ClientRequest("GET", path))
    if not outcome.ok:
        return None
    names = {key: node["name"] for key, node in outcome.body["nodes"].items()}
    coordination = outcome.body["metadata"]["cluster_coordination"]
    return VotingSample(
        members=frozenset(name for name in names.values() if name in masters or "-spare-" in name),
        voters=frozenset(names.get(node_id, node_id) for node_id in coordination["last_committed_config"]),
        excluded=frozenset(exclusion["node_name"] for exclusion in coordination.get("voting_config_exclusions", ())),
    )


async def record_voting_samples(
    real: LoadedCluster, masters: frozenset[str], seen: list[VotingSample], stop: asyncio.Event
) -> None:
    """Sample the voting state about ten times per second until the event is set."""
    while not stop.is_set():
        sample = await fetch_voting_sample(real, masters)
        if sample is not None:
            seen.append(sample)
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), 0.1)


async def test_temporary_master_preserves_quorum_during_zone_migration() -> None:
    """Data nodes stay in one zone, so awareness stays off."""
    async with run_loaded_cluster(make_data_node_group(3), NodeGroup(InstanceType.MASTER, 3), zones=(A,)) as real:
        before, processes = await real.fetch_settings(), await fetch_ephemeral_ids(real)
        masters = frozenset(n.name for n in real.stage.cluster.nodes if n.instance_type is InstanceType.MASTER)
        seen: list[VotingSample] = []
        stop = asyncio.Event()
        sampling = asyncio.create_task(record_voting_samples(real, masters, seen, stop))
        try:
            task, detail = await migrate_zones(real, "multi_az_change", A, f"{A},{B},{C}", "ess-master")
        finally:
            stop.set()
            await sampling
        moved = {*task.total}
        extra = task.plan.nodes[0].spare
        log_progress(
            f"{len(seen)} looks; "
            f"{Counter((len(sample.members), len(sample.voters & sample.members)) for sample in seen)}"
        )
        assert extra is not None
        assert (len(moved), moved < masters) == (2, True), "one master can stay"
        assert len(seen) > 100
        assert {len(sample.members) for sample in seen} == {3, 4}, "at least three masters are always present"
        assert all(2 * len(sample.voters & sample.members) > len(sample.voters) for sample in seen)
        for name in moved:
            while_down = [sample for sample in seen if name not in sample.members]
            assert while_down, f"{name} was down"
            assert all(extra in sample.members for sample in while_down)
            assert any(len(sample.voters & sample.members) == 3 for sample in while_down), (
                f"three nodes must vote while {name} is down"
            )
        assert seen[-1].members == masters
        end = await fetch_voting_sample(real, masters)
        assert end == VotingSample(masters, masters, frozenset())
        assert await real.stage.service.store.list_spare_nodes(real.stage.cluster.id) == ()
        assert not (real.stage.settings.nodes_path / real.stage.cluster.id / extra).exists()
        assert Counter(n.zone for n in (await real.reload_cluster()).nodes if n.name in masters) == {A: 1, B: 1, C: 1}
        final = {zone: {*names.split(",")} for zone, names in json.loads(detail["finalAzInfoMap"]).items()}
        zones = {name: node["zone"] for name, node in (await real.fetch_nodes()).items()}
        assert final == {zone: {name for name in masters if zones[name] == zone} for zone in (A, B, C)}
        await assert_node_identities_unchanged(real, processes=processes, gone=moved)
        assert await real.fetch_settings() == before


async def test_batched_upgrade_stops_nodes_zone_by_zone() -> None:
    """Two of six master-eligible nodes can stop together."""
    group = make_data_node_group(6)
    async with run_loaded_cluster(group, zones=(A, B, C), settings=AWARE, strategy=Strategy.IN_PLACE) as real:
        before, processes, elected = (
            await real.fetch_settings(),
            await fetch_ephemeral_ids(real),
            await real.fetch_elected_master(),
        )
        zone = {node.name: node.zone for node in real.stage.cluster.nodes}
        task, detail = await upgrade_under_load(real, batch_size=2)
        batches = [tuple(node.name for node in batch) for batch in task.plan.batches]
        log_progress(f"batches {batches}; shown {[entry['currentBatchNodes'] for entry in detail]}")
        assert [len(batch) for batch in batches] == [2, 2, 2]
        assert {name for batch in batches for name in batch} == {*zone}
        assert all(len({zone[name] for name in batch}) == 1 for batch in batches)
        assert {entry["batchSize"] for entry in detail} == {2}
        current = {entry["currentBatchNodes"] for entry in detail}
        assert {",".join(batch) for batch in batches} <= current
        for node, other in batches:
            (started, ended), (other_started, other_ended) = (
                get_downtime_interval(task, node),
                get_downtime_interval(task, other),
            )
            assert max(started, other_started) < min(ended, other_ended), "both nodes were down at the same time"
        ends = [
            (
                min(get_downtime_interval(task, name)[0] for name in batch),
                max(get_downtime_interval(task, name)[1] for name in batch),
            )
            for batch in batches
        ]
        assert all(ended <= started for (_, ended), (started, _) in pairwise(ends)), "the batches ran sequentially"
        await assert_node_identities_unchanged(real, processes=processes, gone={*zone})
        assert await real.fetch_settings() == before
        assert task.total[-1] == elected
        assert await real.fetch_elected_master() not in batches[-1], "the new master is not in the last batch"
        voting = (await real.request_engine("GET", "/_cluster/state/metadata"))["metadata"]["cluster_coordination"]
        assert (len(voting["last_committed_config"]), voting["voting_config_exclusions"]) == (5, [])
