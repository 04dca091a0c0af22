"""Tests for zone migrations with a custom awareness attribute, forced zones in a config file, or `balance`."""

import pytest

from shardlift.errors import DriverError, EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import AWARENESS, AWARENESS_ATTRIBUTES, BALANCE, Severity, TaskStatus
from shardlift.simulator.entities import IndexSpec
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
FORCED = AWARENESS + "force.rack.values"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)


def enable_rack_awareness(lab: SimulationLab, layer: str, forced: str = BEFORE, *, balance: bool = False) -> None:
    lab.world.zone_attribute = "rack"
    getattr(lab.world, layer).update(
        {AWARENESS_ATTRIBUTES: "rack", FORCED: forced} | ({BALANCE: "true"} if balance else {})
    )


@pytest.mark.slow
@pytest.mark.parametrize("layer", ["configured", "persistent"])
async def test_indices_can_be_created_throughout_zone_migration(lab: SimulationLab, layer: str) -> None:
    enable_rack_awareness(lab, layer, balance=True)
    before, lists, refused = dict(lab.world.persistent), set[str](), list[str]()

    def try_create_index(*_point: str) -> None:
        lists.add(lab.world.get_setting(FORCED))
        try:
            lab.world.create_index(IndexSpec("daily", 1, 2, 1))
            lab.world.delete_index("daily")
        except EngineError as error:
            refused.append(error.message)

    await lab.service.start_move(make_migrate_request(lab))
    lab.fault = try_create_index
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (refused, lists) == ([], {BEFORE, DURING, AFTER})
    assert lab.world.persistent == before | {FORCED: AFTER}
    assert_copies_in_distinct_zones(lab)
    with pytest.raises(EngineError, match="no multiple"):
        lab.world.create_index(IndexSpec("odd", 1, 1, 1))


@pytest.mark.lab(zones=(A, B, C))
async def test_zone_migration_updates_forced_awareness_zones_despite_crashes(lab: SimulationLab) -> None:
    enable_rack_awareness(lab, "configured", balance=True)
    task = await lab.service.start_move(make_migrate_request(lab))
    await lab.crash_at_every_step(task.id)
    await lab.run_tasks()
    await assert_moved(lab, task, {FORCED: AFTER})


@pytest.mark.slow
async def test_failure_removes_overrides_of_config_file_settings(lab: SimulationLab) -> None:
    enable_rack_awareness(lab, "configured", balance=True)
    task = await lab.service.start_move(make_migrate_request(lab))
    failed = await lab.run_tasks(trigger_once(StepEvent("begun", task.total[1], 11), DriverError("planted")))
    assert (failed.status, lab.world.persistent) == (TaskStatus.FAILED, {})


async def test_check_reports_forced_zones_setting_and_its_source(lab: SimulationLab, wording) -> None:
    enable_rack_awareness(lab, "configured")
    report = await lab.service.check_move(make_migrate_request(lab))
    (finding,) = (candidate for candidate in report.findings if candidate.rule == "zone_ceiling")
    assert all(value in finding.evidence for value in (FORCED, BEFORE))
    assert finding.evidence == wording
    assert report.forecast is not None
    assert report.forecast.waiting == 0, "the dry run puts the nodes into their new rack"


@pytest.mark.lab(nodes=6, zones=(A, B), replicas=1)
async def test_third_zone_is_rejected_if_it_would_block_index_creation(lab: SimulationLab, wording) -> None:
    enable_rack_awareness(lab, "configured", DURING, balance=True)
    (finding,) = (await lab.service.check_move(make_migrate_request(lab, DURING, SPREAD))).blocking
    assert finding.reason == wording
    assert f'"{BALANCE}": "false"' in finding.remedy
    lab.world.put_cluster_setting("persistent", BALANCE, "false")
    assert (await lab.service.check_move(make_migrate_request(lab, DURING, SPREAD))).blocking == ()


@pytest.mark.slow
async def test_auto_expanded_index_does_not_block_move_to_larger_zone(lab: SimulationLab, wording) -> None:
    """The index mimics OpenSearch's security index. Four nodes in one zone may hold only three of its six copies."""
    enable_rack_awareness(lab, "configured")
    lab.world.create_index(IndexSpec(".security", 1, 5, 1, {"index.auto_expand_replicas": "0-all"}))
    await lab.clock.sleep(60)
    report = await lab.service.check_move(make_migrate_request(lab, C, A))
    (finding,) = (candidate for candidate in report.findings if candidate.subject == ".security")
    assert finding.severity is Severity.WARN
    assert finding.reason == wording
    await lab.service.start_move(make_migrate_request(lab, C, A))
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert [copy.index for copy in lab.world.routing.list_unassigned()] == [".security"]


@pytest.mark.slow
async def test_migration_leaves_other_awareness_attribute_unchanged(lab: SimulationLab, wording) -> None:
    enable_rack_awareness(lab, "configured")
    lab.world.configured |= {AWARENESS_ATTRIBUTES: "row,rack", AWARENESS + "force.row.values": "0,1"}
    lab.world.attributes = {name: {"row": str(at % 2)} for at, name in enumerate(lab.world.nodes)}
    report = await lab.service.check_move(make_migrate_request(lab))
    (finding,) = (candidate for candidate in report.findings if "node.attr.row" in candidate.remedy)
    assert finding.severity is Severity.WARN
    assert finding.reason == wording
    await lab.service.start_move(make_migrate_request(lab))
    done = await lab.run_tasks()
    assert (done.status, lab.world.persistent) == (TaskStatus.SUCCESS, {FORCED: AFTER}), done.fail_message
    assert {node.zone for node in lab.world.nodes.values()} == {A, B, D}


@pytest.mark.slow
@pytest.mark.lab(nodes=3, zones=(A,), replicas=1)
async def test_spreading_nodes_enables_awareness_for_existing_attribute(lab: SimulationLab) -> None:
    lab.world.zone_attribute = "rack"
    await lab.service.start_move(make_migrate_request(lab, A, SPREAD))
    done = await lab.run_tasks()
    assert (done.status, lab.world.persistent) == (TaskStatus.SUCCESS, {AWARENESS_ATTRIBUTES: "rack"}), (
        done.fail_message
    )
    assert_copies_in_distinct_zones(lab)
