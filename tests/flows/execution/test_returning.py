"""Tests for shard copies that cannot return to a restarted node, and for cluster changes during a task.

The changes are a new allocation filter, a new index without replicas, and a new node address.
"""

import asyncio
from dataclasses import replace

import pytest

from shardlift.errors import RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, Task, WaitKind
from shardlift.model.requests import RestartRequest
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import SimulationLab, trigger_once
from tests.support.tasks.manual_upgrades import MANUAL_POLICY, ManualOperator, wait_for_stop_prompt

VIRTUAL_TIME = True
PIN, LIMIT = "index.routing.allocation.require._name", "index.routing.allocation.total_shards_per_node"
UNPIN = f'PUT index-0/_settings {{"{PIN}": null}}'
_REPORT_TIMEOUT_S = 400
pytestmark = [pytest.mark.slow, pytest.mark.lab(indices=1, shards=3)]


def pin_index_to_node(lab: SimulationLab, name: str | None) -> None:
    lab.world.put_index_setting("index-0", PIN, name)


def create_index_on_node(lab: SimulationLab, name: str, *, pinned: bool = False) -> None:
    lab.world.create_index(IndexSpec("alerts", replicas=0, copy_bytes=2000 * MIB, settings={PIN: name}))
    if not pinned:
        lab.world.put_index_setting("alerts", PIN, None)


async def wait_for_blocked_reason(lab: SimulationLab, task: Task, kind: WaitKind, *, naming: str = "") -> str:
    """Wait until the task reports a wait of this kind that names the given shard or command. Return the reason."""
    async with asyncio.timeout(_REPORT_TIMEOUT_S):
        now = await lab.wait_until_blocked(task, kind, where=lambda wait: naming in wait.reason)
    return now.blocked_by or ""


async def expect_stop_prompt(lab: SimulationLab, task: Task, node: str) -> None:
    async with asyncio.timeout(_REPORT_TIMEOUT_S):
        await wait_for_stop_prompt(lab, task, node)


async def test_allocation_filter_on_green_index_blocks_restart(lab: SimulationLab) -> None:
    pin_index_to_node(lab, lab.cluster.nodes[2].name)
    await lab.clock.sleep(600)
    with pytest.raises(RefusedError) as refused:
        await lab.service.start_move(RestartRequest(lab.cluster.id))
    assert [(finding.rule, UNPIN in finding.remedy) for finding in refused.value.findings] == [
        ("copies_can_return", True)
    ]


async def test_stalled_evacuation_remedy_does_not_touch_cluster_settings(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN)
    first = task.total[0]
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", first, 0), lambda: create_index_on_node(lab, first, pinned=True))
    )
    (finding,) = failed.get_node_steps(first)[0].evidence["findings"]
    assert "PUT alerts/_settings" in finding["remedy"]
    assert "_cluster/settings" not in finding["remedy"]


async def test_new_allocation_filter_delays_node_stop_until_removed(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first = task.total[0]
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("begun", first, 1), lambda: pin_index_to_node(lab, "nobody"))
    ):
        assert await wait_for_blocked_reason(lab, task, WaitKind.OTHER, naming=UNPIN) == wording
        assert lab.list_affected_nodes("stop") == []
        pin_index_to_node(lab, None)
        await lab.wait_for_completed_nodes(task, 1)


async def test_unassigned_shards_are_reported_with_reason_and_remedy(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first = task.total[0]
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("begun", first, 7), lambda: pin_index_to_node(lab, "nobody"))
    ) as driving:
        waits = await wait_for_blocked_reason(lab, task, WaitKind.OTHER, naming=UNPIN)
        assert first in waits
        assert waits == wording
        assert "already allocated" not in waits
        ended = await driving
    assert UNPIN in str(ended.get_node_steps(first)[11].evidence["remedy"])


async def test_operator_is_told_to_wait_if_allocation_filter_appears(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first = task.total[0]
    async with lab.run_tasks_in_background():
        await expect_stop_prompt(lab, task, first)
        pin_index_to_node(lab, "nobody")
        assert await wait_for_blocked_reason(lab, task, WaitKind.HOST, naming=UNPIN) == wording
        pin_index_to_node(lab, None)
        await expect_stop_prompt(lab, task, first)


async def test_approval_message_lists_unassigned_replicas(lab: SimulationLab, wording) -> None:
    lab.world.put_index_setting("index-0", LIMIT, "2")
    task = await lab.submit_upgrade(Strategy.AUTO, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        waits = await wait_for_blocked_reason(lab, task, WaitKind.APPROVAL)
        missing = [f"index-0[{copy.shard}]" for copy in lab.world.routing.list_unassigned()]
        assert ", ".join(sorted(missing)) in waits
        assert waits == wording
        lab.world.put_index_setting("index-0", LIMIT, None)
        await lab.clock.sleep(300)
        assert "unassigned" not in await wait_for_blocked_reason(lab, task, WaitKind.APPROVAL)


@pytest.mark.parametrize("order", [1, 6])
async def test_new_unreplicated_index_is_moved_before_node_stops(lab: SimulationLab, order: int, wording) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO)
    first = task.total[0]
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("begun", first, order), lambda: create_index_on_node(lab, first))
    ):
        assert await wait_for_blocked_reason(lab, task, WaitKind.OTHER, naming="alerts[0]") == wording
        async with asyncio.timeout(_REPORT_TIMEOUT_S):
            await lab.wait_until_blocked(task, WaitKind.OTHER, step=SubStep.CLUSTER_REJOIN)
        assert lab.world.get_shard_copies(("alerts", 0))[0].node != first
        assert [copy.is_active for copy in lab.world.get_shard_copies(("alerts", 0))] == [True]


@pytest.mark.parametrize("pauses", [False, True])
async def test_new_unreplicated_index_is_moved_before_manual_stop(lab: SimulationLab, pauses: bool, wording) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first = task.total[0]
    if pauses:
        async with lab.run_tasks_in_background() as driving:
            await expect_stop_prompt(lab, task, first)
            await lab.service.pause(task.id)
            await driving
        create_index_on_node(lab, first)
        await lab.service.resume(task.id)
    async with lab.run_tasks_in_background():
        if not pauses:
            await expect_stop_prompt(lab, task, first)
            create_index_on_node(lab, first)
        kind = WaitKind.OTHER if pauses else WaitKind.HOST
        assert await wait_for_blocked_reason(lab, task, kind, naming="alerts[0]") == wording
        await expect_stop_prompt(lab, task, first)
        assert lab.world.get_shard_copies(("alerts", 0))[0].node != first


@pytest.mark.parametrize(
    ("strategy", "remedy"),
    [(Strategy.IN_PLACE, '{"index.number_of_replicas": 1}'), (Strategy.AUTO, f'{{"{PIN}": null}}')],
    ids=["in-place", "auto"],
)
async def test_operator_is_shown_remedy_for_unmovable_new_index(
    lab: SimulationLab, strategy: Strategy, remedy: str, wording
) -> None:
    task = await lab.submit_upgrade(strategy, policy=MANUAL_POLICY)
    first = task.total[0]
    async with lab.run_tasks_in_background():
        await expect_stop_prompt(lab, task, first)
        create_index_on_node(lab, first, pinned=strategy is Strategy.AUTO)
        assert (
            await wait_for_blocked_reason(lab, task, WaitKind.HOST, naming=f"PUT alerts/_settings {remedy}") == wording
        )
        wait = (await lab.reload_task(task)).waits
        assert wait is not None
        assert (wait.kind, wait.evidence["todo"]) == (WaitKind.HOST, "")


async def simulate_adoption(lab: SimulationLab) -> None:
    """Give each node its own REST URL, as adopting a cluster does."""
    await lab.service.store.replace_cluster(
        replace(lab.cluster, nodes=tuple(replace(node, rest_url=node.url) for node in lab.cluster.nodes))
    )


async def test_node_can_rejoin_with_different_address(lab: SimulationLab) -> None:
    await simulate_adoption(lab)
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first, second, _ = task.total
    async with lab.run_tasks_in_background():
        await expect_stop_prompt(lab, task, first)
        await ManualOperator(lab).upgrade(first)
        lab.world.nodes[first].address = "127.77.9.9"
        await expect_stop_prompt(lab, task, second)
    assert (await lab.service.load_cluster(lab.cluster.id)).get_node(first).address == "127.77.9.9"


@pytest.mark.parametrize("is_translated", [False, True], ids=["moved", "translated"])
async def test_task_waits_for_unreachable_member_unless_it_has_moved(
    lab: SimulationLab, is_translated, wording
) -> None:
    """If the task's own node also publishes another address, the unreachable member may only be slow."""
    await simulate_adoption(lab)
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    lab.world.nodes[task.total[1]].address = "127.77.9.8"
    if is_translated:
        lab.world.nodes[task.total[0]].address = "127.77.9.9"
    step = (await lab.run_tasks()).get_node_steps(task.total[0])[6]
    assert ((step.end - step.begin).total_seconds() >= lab.service.settings.safety_timeout_s) is is_translated
    failed = step.desc
    assert task.total[1] in failed
    assert failed == wording
    assert "`shardlift cluster adopt lab-1 http://127.77.0." in failed
