"""Tests for zone migrations with a custom awareness attribute, forced zones in a config file, or `balance`."""

from __future__ import annotations

import pytest

from shardlift.errors import DriverError, EngineError
from shardlift.execution.executor import Event
from shardlift.model import AWARE_OF, AWARENESS, BALANCE, Severity, TaskStatus
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters.worlds import Lab, once
from tests.support.tasks.node_moves import assert_moved
from tests.support.tasks.zone_migrations import AFTER, BEFORE, DURING, SPREAD, A, B, C, D, assert_apart, migrate

VIRTUAL_TIME = True
FORCED = AWARENESS + "force.rack.values"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)


def racks(lab: Lab, layer: str, forced: str = BEFORE, *, balance: bool = False) -> None:
    lab.world.zone_attribute = "rack"
    getattr(lab.world, layer).update({AWARE_OF: "rack", FORCED: forced} | ({BALANCE: "true"} if balance else {}))


@pytest.mark.parametrize("layer", ["configured", "persistent"])
async def test_indices_can_be_created_during_the_whole_move(lab: Lab, layer: str) -> None:
    racks(lab, layer, balance=True)
    before, lists, refused = dict(lab.world.persistent), set[str](), list[str]()

    def create(*_point: str) -> None:
        lists.add(lab.world.setting(FORCED))
        try:
            lab.world.create_index(IndexSpec("daily", 1, 2, 1))
            lab.world.delete_index("daily")
        except EngineError as error:
            refused.append(error.message)

    await lab.service.move(migrate(lab))
    lab.fault = create
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (refused, lists) == ([], {BEFORE, DURING, AFTER})
    assert lab.world.persistent == before | {FORCED: AFTER}
    assert_apart(lab)
    with pytest.raises(EngineError, match="no multiple"):
        lab.world.create_index(IndexSpec("odd", 1, 1, 1))


@pytest.mark.lab(zones=(A, B, C))
async def test_crashes_leave_only_the_new_list(lab: Lab) -> None:
    racks(lab, "configured", balance=True)
    task = await lab.service.move(migrate(lab))
    await lab.crash_everywhere(task.id)
    await lab.drive()
    await assert_moved(lab, task, {FORCED: AFTER})


async def test_after_a_failure_the_files_count_again(lab: Lab) -> None:
    racks(lab, "configured", balance=True)
    task = await lab.service.move(migrate(lab))
    failed = await lab.drive(once(Event("begun", task.total[1], 11), DriverError("planted")))
    assert (failed.status, lab.world.persistent) == (TaskStatus.FAILED, {})


async def test_the_check_names_the_setting_and_where_it_is(lab: Lab) -> None:
    racks(lab, "configured")
    report = await lab.service.check_move(migrate(lab))
    (finding,) = (one for one in report.findings if one.rule == "zone_ceiling")
    assert f"{FORCED} is {BEFORE} in the node configuration" in finding.evidence
    assert report.forecast is not None
    assert report.forecast.waiting == 0, "the dry run puts the nodes into their new rack"


@pytest.mark.lab(nodes=6, zones=(A, B), replicas=1)
async def test_a_third_zone_is_refused_if_no_new_index_would_fit(lab: Lab) -> None:
    racks(lab, "configured", DURING, balance=True)
    (finding,) = (await lab.service.check_move(migrate(lab, DURING, SPREAD))).blocking
    assert "not a multiple of 3" in finding.reason
    assert f'"{BALANCE}": "false"' in finding.remedy
    lab.world.put_cluster_setting("persistent", BALANCE, "false")
    assert (await lab.service.check_move(migrate(lab, DURING, SPREAD))).blocking == ()


async def test_an_index_on_every_node_does_not_hold_up_a_move_to_a_larger_zone(lab: Lab) -> None:
    """The index mimics OpenSearch's security index. Four nodes in one zone may hold only three of its six copies."""
    racks(lab, "configured")
    lab.world.create_index(IndexSpec(".security", 1, 5, 1, {"index.auto_expand_replicas": "0-all"}))
    await lab.clock.sleep(60)
    report = await lab.service.check_move(migrate(lab, C, A))
    assert [one.subject for one in report.findings if "will stay yellow" in one.reason] == [".security"]
    await lab.service.move(migrate(lab, C, A))
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert [copy.index for copy in lab.world.routing.unassigned()] == [".security"]


async def test_of_two_attributes_only_the_one_with_the_zones_changes(lab: Lab) -> None:
    racks(lab, "configured")
    lab.world.configured |= {AWARE_OF: "row,rack", AWARENESS + "force.row.values": "0,1"}
    lab.world.attributes = {name: {"row": str(at % 2)} for at, name in enumerate(lab.world.nodes)}
    report = await lab.service.check_move(migrate(lab))
    assert any(one.severity is Severity.WARN and "keep their row" in one.reason for one in report.findings)
    await lab.service.move(migrate(lab))
    done = await lab.drive()
    assert (done.status, lab.world.persistent) == (TaskStatus.SUCCESS, {FORCED: AFTER}), done.fail_message
    assert {node.zone for node in lab.world.nodes.values()} == {A, B, D}


@pytest.mark.lab(nodes=3, zones=(A,), replicas=1)
async def test_a_spread_turns_awareness_on_for_the_attribute_that_the_nodes_have(lab: Lab) -> None:
    lab.world.zone_attribute = "rack"
    await lab.service.move(migrate(lab, A, SPREAD))
    done = await lab.drive()
    assert (done.status, lab.world.persistent) == (TaskStatus.SUCCESS, {AWARE_OF: "rack"}), done.fail_message
    assert_apart(lab)
