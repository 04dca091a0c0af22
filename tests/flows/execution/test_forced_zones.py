"""Tests that a zone migration updates the forced awareness zones and keeps every shard copy allocatable.

`tests/unit/planning/test_zone_settings.py` covers all zone lists without moving nodes.
"""

from __future__ import annotations

from collections import Counter

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import Event
from shardlift.model import AWARE_OF, Severity, TaskStatus
from shardlift.model.requests import MigrateRequest
from tests.support.clusters.worlds import Lab, once
from tests.support.tasks.node_moves import assert_moved
from tests.support.tasks.zone_migrations import AFTER, BEFORE, DURING, SPREAD, A, B, C, D, assert_apart, migrate

VIRTUAL_TIME = True
FORCED_ZONES = "cluster.routing.allocation.awareness.force.zone.values"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C))


def aware(lab: Lab, forced: str, layer: str = "persistent") -> None:
    lab.world.put_cluster_setting("persistent", AWARE_OF, "zone")
    lab.world.put_cluster_setting(layer, FORCED_ZONES, forced)


@pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)
async def test_each_copy_has_a_place_at_every_moment_of_a_move(lab: Lab) -> None:
    """The forced zones are a transient setting here, and must remain transient."""
    aware(lab, BEFORE, "transient")
    await lab.service.move(migrate(lab))
    seen: set[str | None] = set()
    done = await lab.drive(lambda _event: seen.add(lab.world.transient.get(FORCED_ZONES)))
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert seen == {DURING}
    assert (lab.world.persistent, lab.world.transient) == ({AWARE_OF: "zone"}, {FORCED_ZONES: AFTER})
    assert f"is now {AFTER}" in (done.fail_message or "")
    assert_apart(lab)


@pytest.mark.lab(zones=(A, B, C))
async def test_crash_at_every_point_of_a_move(lab: Lab) -> None:
    aware(lab, BEFORE)
    moving = {node.name for node in lab.cluster.nodes if node.zone == C}
    task = await lab.service.move(migrate(lab))
    assert {*task.total} == moving
    met, _ = await lab.crash_everywhere(task.id)
    await lab.drive()
    done = await assert_moved(lab, task, {AWARE_OF: "zone", FORCED_ZONES: AFTER})
    assert "another client" not in (done.fail_message or "")
    assert {("before", "put_setting"), ("after", "put_setting")} <= {
        point[:2] for point in met if isinstance(point, tuple) and FORCED_ZONES in point[2]
    }
    assert {name for name, node in lab.world.nodes.items() if node.zone == D} == moving
    assert {*lab.effects_of("stop")} == {*lab.effects_of("set aside")} == moving, "each node has a new data path"
    assert done.plan.zones is not None
    assert {*dict(done.plan.zones.final)[D]} == moving


async def test_a_failure_restores_the_list_and_the_retry_completes_it(lab: Lab) -> None:
    aware(lab, BEFORE)
    task = await lab.service.move(migrate(lab))
    failed = await lab.drive(once(Event("begun", task.total[1], 11), DriverError("planted")))
    assert (failed.status, lab.world.persistent[FORCED_ZONES]) == (TaskStatus.FAILED, BEFORE)
    await lab.service.retry(task.id)
    seen: set[str] = set()
    done = await lab.drive(lambda _event: seen.add(lab.world.persistent[FORCED_ZONES]))
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (seen, lab.world.persistent[FORCED_ZONES]) == ({DURING}, AFTER)


async def test_an_abort_restores_the_list(lab: Lab) -> None:
    aware(lab, BEFORE)
    task = await lab.service.move(migrate(lab))
    await lab.crash_at("begun", task.total[1], 0)
    assert lab.world.persistent[FORCED_ZONES] == DURING
    await lab.service.abort(task.id)
    aborted = await lab.drive()
    assert (aborted.status, "remove" in aborted.fail_message) == (TaskStatus.PARTIAL_FAILED, False)
    assert lab.world.persistent == {AWARE_OF: "zone", FORCED_ZONES: BEFORE}
    assert Counter(node.zone for node in lab.world.nodes.values()) == {A: 2, B: 2, C: 1, D: 1}


async def test_an_abort_names_a_forced_zone_that_is_empty_by_then(lab: Lab) -> None:
    aware(lab, BEFORE)
    task = await lab.service.move(MigrateRequest(lab.cluster.id, SPREAD, f"{A},{D}", migrate_type="multi_az_change"))
    await lab.crash_at("begun", task.total[2], 0)
    await lab.service.abort(task.id)
    aborted = await lab.drive()
    (empty,) = {A, B, C} - {node.zone for node in lab.world.nodes.values()}
    assert f"remove {empty} from {FORCED_ZONES}" in aborted.fail_message


@pytest.mark.lab(nodes=6, zones=(A,), shards=6)
async def test_shardlift_turns_on_awareness_after_spreading_nodes_over_zones(lab: Lab) -> None:
    spread = MigrateRequest(lab.cluster.id, A, SPREAD, migrate_type="multi_az_change")
    (finding,) = (await lab.service.check_move(spread)).findings
    assert (finding.rule, finding.severity) == ("zone_ceiling", Severity.WARN)
    assert "the engine will spread shard copies across the zones" in finding.reason
    task = await lab.service.move(spread)
    assert len(task.total) == 4
    meanwhile: set[str | None] = set()
    await lab.drive(lambda _event: meanwhile.add(lab.world.persistent.get(AWARE_OF)))
    assert meanwhile == {None}, "earlier, the first node of a second zone would get half of all copies"
    done = await assert_moved(lab, task, {AWARE_OF: "zone"})
    assert "zone awareness is now enabled" in (done.fail_message or "")
    assert Counter(node.zone for node in lab.world.nodes.values()) == {A: 2, B: 2, C: 2}
    assert_apart(lab)
