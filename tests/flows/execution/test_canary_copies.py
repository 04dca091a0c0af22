"""Tests that the check, the wait and the approval name the indices that a waiting canary leaves with one copy."""

import pytest

from shardlift.model import AWARENESS_ATTRIBUTES, Policy, Strategy, SubStep, WaitKind
from shardlift.simulator.entities import IndexSpec
from shardlift.summary import state_loader, summaries
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

_EXPAND = "index.auto_expand_replicas"
_NO_RISK = "no data is at risk"


async def list_warned_indices(lab: SimulationLab) -> list[str]:
    report = await lab.service.check(lab.make_upgrade_request(Strategy.AUTO, policy=Policy(canary=True)))
    assert report.plan is not None
    return [finding.subject for finding in report.findings if finding.rule == "canary_keeps_replicas"]


async def wait_for_canary(lab: SimulationLab) -> tuple[str, str, str]:
    """Return the result of the canary's evacuation, the reason for the wait, and the text of the approval."""
    task = await lab.submit_upgrade(Strategy.AUTO, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        task = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
        summary = await summaries.summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)
    return task.get_node_steps(task.total[0])[SubStep.DATA_MIGRATION].desc, task.waits.reason, summary.detail


@pytest.mark.lab(nodes=2, masters=("zone-a",) * 3, indices=0)
async def test_auto_expanded_index_without_replica_is_named(lab: SimulationLab, wording: object) -> None:
    lab.world.create_index(IndexSpec("system", settings={_EXPAND: "0-1"}))
    lab.world.create_index(IndexSpec("scratch", replicas=0))
    await lab.clock.sleep(10)
    assert await list_warned_indices(lab) == ["system"]
    evacuation, wait, approval = await wait_for_canary(lab)
    assert (evacuation, wait) == wording
    assert "only one copy of a shard: system." in approval
    assert _NO_RISK not in approval


@pytest.mark.slow
@pytest.mark.lab(nodes=3, indices=1)
async def test_no_risk_is_claimed_if_every_shard_keeps_a_replica(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec("system", settings={_EXPAND: "0-1"}))
    lab.world.create_index(IndexSpec("everywhere", replicas=2, settings={_EXPAND: "0-all"}))
    await lab.clock.sleep(10)
    assert await list_warned_indices(lab) == []
    _, wait, approval = await wait_for_canary(lab)
    assert "one copy" not in wait
    assert _NO_RISK in approval


@pytest.mark.lab(nodes=3, zones=("zone-a", "zone-b", "zone-c"), indices=0)
async def test_replica_that_awareness_and_filters_keep_unassigned_is_named(lab: SimulationLab) -> None:
    plan = (await lab.service.check(lab.make_upgrade_request(Strategy.AUTO, policy=Policy(canary=True)))).plan
    lab.world.put_cluster_setting("persistent", AWARENESS_ATTRIBUTES, "zone")
    master = plan.nodes[-1].name  # any other node outside the pair would become the canary
    lab.world.create_index(IndexSpec("pair", settings={"index.routing.allocation.exclude._name": master}))
    await lab.clock.sleep(10)
    assert await list_warned_indices(lab) == ["pair"]
