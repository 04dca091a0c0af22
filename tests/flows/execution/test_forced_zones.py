"""Tests that a zone migration updates the forced awareness zones and keeps every shard copy allocatable.

`tests/unit/planning/test_zone_settings.py` covers all zone lists without moving nodes.
"""

from collections import Counter

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import AWARENESS_ATTRIBUTES, Severity, TaskStatus
from shardlift.model.requests import MigrateRequest
from tests.support.clusters.worlds import SimulationLab, trigger_once
from tests.support.tasks.node_moves import assert_moved
from tests.support.tasks.zone_migrations import (
    AFTER,
    BEFORE,
    DURING,
    SPREAD,
    A,
    B,
    C,
    D,
    assert_copies_in_distinct_zones,
    make_migrate_request,
)

VIRTUAL_TIME = True
FORCED_ZONES = "cluster.routing.allocation.awareness.force.zone.values"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C))


def enable_forced_awareness(lab: SimulationLab, forced: str, layer: str = "persistent") -> None:
    lab.world.put_cluster_setting("persistent", AWARENESS_ATTRIBUTES, "zone")
    lab.world.put_cluster_setting(layer, FORCED_ZONES, forced)


@pytest.mark.slow
@pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)
async def test_all_shards_stay_allocatable_during_zone_migration(lab: SimulationLab, wording) -> None:
    """The forced zones are a transient setting here, and must remain transient."""
    enable_forced_awareness(lab, BEFORE, "transient")
    await lab.service.start_move(make_migrate_request(lab))
    seen: set[str | None] = set()
    done = await lab.run_tasks(lambda _event: seen.add(lab.world.transient.get(FORCED_ZONES)))
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert seen == {DURING}
    assert (lab.world.persistent, lab.world.transient) == ({AWARENESS_ATTRIBUTES: "zone"}, {FORCED_ZONES: AFTER})
    assert AFTER in done.fail_message
    assert done.fail_message == wording
    assert_copies_in_distinct_zones(lab)


@pytest.mark.lab(zones=(A, B, C))
async def test_zone_migration_resumes_after_crash_at_every_point(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, BEFORE)
    moving = {node.name for node in lab.cluster.nodes if node.zone == C}
    task = await lab.service.start_move(make_migrate_request(lab))
    assert {*task.total} == moving
    visited, _ = await lab.crash_at_every_step(task.id)
    await lab.run_tasks()
    done = await assert_moved(lab, task, {AWARENESS_ATTRIBUTES: "zone", FORCED_ZONES: AFTER})
    assert "another client" not in (done.fail_message or "")
    assert {("before", "put_setting"), ("after", "put_setting")} <= {
        point[:2] for point in visited if isinstance(point, tuple) and FORCED_ZONES in point[2]
    }
    assert {name for name, node in lab.world.nodes.items() if node.zone == D} == moving
    assert {*lab.list_affected_nodes("stop")} == {*lab.list_affected_nodes("set aside")} == moving, (
        "each node has a new data path"
    )
    assert done.plan.zones is not None
    assert {*dict(done.plan.zones.final)[D]} == moving


@pytest.mark.slow
async def test_forced_zones_are_reverted_on_failure_and_updated_on_retry(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, BEFORE)
    task = await lab.service.start_move(make_migrate_request(lab))
    failed = await lab.run_tasks(trigger_once(StepEvent("begun", task.total[1], 11), DriverError("planted")))
    assert (failed.status, lab.world.persistent[FORCED_ZONES]) == (TaskStatus.FAILED, BEFORE)
    await lab.service.retry(task.id)
    seen: set[str] = set()
    done = await lab.run_tasks(lambda _event: seen.add(lab.world.persistent[FORCED_ZONES]))
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (seen, lab.world.persistent[FORCED_ZONES]) == ({DURING}, AFTER)


@pytest.mark.slow
async def test_abort_reverts_forced_zones(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, BEFORE)
    task = await lab.service.start_move(make_migrate_request(lab))
    await lab.crash_at_event("begun", task.total[1], 0)
    assert lab.world.persistent[FORCED_ZONES] == DURING
    await lab.service.abort(task.id)
    aborted = await lab.run_tasks()
    assert (aborted.status, "remove" in aborted.fail_message) == (TaskStatus.PARTIAL_FAILED, False)
    assert lab.world.persistent == {AWARENESS_ATTRIBUTES: "zone", FORCED_ZONES: BEFORE}
    assert Counter(node.zone for node in lab.world.nodes.values()) == {A: 2, B: 2, C: 1, D: 1}


@pytest.mark.slow
async def test_abort_reports_forced_zone_without_nodes(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, BEFORE)
    task = await lab.service.start_move(
        MigrateRequest(lab.cluster.id, SPREAD, f"{A},{D}", migrate_type="multi_az_change")
    )
    await lab.crash_at_event("begun", task.total[2], 0)
    await lab.service.abort(task.id)
    aborted = await lab.run_tasks()
    (empty,) = {A, B, C} - {node.zone for node in lab.world.nodes.values()}
    assert f"remove {empty} from {FORCED_ZONES}" in aborted.fail_message


@pytest.mark.slow
@pytest.mark.lab(nodes=6, zones=(A,), shards=6)
async def test_awareness_is_enabled_after_spreading_nodes_across_zones(lab: SimulationLab, wording) -> None:
    spread = MigrateRequest(lab.cluster.id, A, SPREAD, migrate_type="multi_az_change")
    (finding,) = (await lab.service.check_move(spread)).findings
    assert (finding.rule, finding.severity) == ("zone_ceiling", Severity.WARN)
    assert finding.reason == wording
    task = await lab.service.start_move(spread)
    assert len(task.total) == 4
    meanwhile: set[str | None] = set()
    await lab.run_tasks(lambda _event: meanwhile.add(lab.world.persistent.get(AWARENESS_ATTRIBUTES)))
    assert meanwhile == {None}, "enabling awareness early would put half of all copies on the new zone's first node"
    done = await assert_moved(lab, task, {AWARENESS_ATTRIBUTES: "zone"})
    assert done.fail_message == wording
    assert Counter(node.zone for node in lab.world.nodes.values()) == {A: 2, B: 2, C: 2}
    assert_copies_in_distinct_zones(lab)
