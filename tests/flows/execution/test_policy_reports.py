"""Tests that the check, the status and the approval say what is known about lifecycle policies."""

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, WaitKind
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.summary.data import ActionKind
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.ism import WAITING, manage_with_ism, pin_with_ism
from tests.support.clusters.worlds import trigger_once

VIRTUAL_TIME = True
MERGING = {"warm": ([{"force_merge": {"max_num_segments": 1}, "timeout": "8m"}], WAITING[1])}


async def list_findings(lab, *rules: str) -> list[str]:
    report = await lab.service.check(lab.make_upgrade_request(Strategy.AUTO))
    return [str(finding) for finding in report.findings if finding.rule in rules]


async def summarize(lab):
    state = await load_cluster_state(lab.service, await lab.reload_cluster())
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=False)


async def summarize_approval(lab, while_down=lambda: None):
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("acted", task.total[0], SubStep.NODE_SHUTDOWN), while_down)
    ):
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        return await summarize(lab)


async def test_check_names_a_policy_that_has_failed(lab, wording) -> None:
    manage_with_ism(lab.world, "index-1", runs=2).has_failed = True
    assert await list_findings(lab, "no_failed_policies") == wording


async def test_check_names_an_index_that_ism_hides(lab, wording) -> None:
    manage_with_ism(lab.world, "index-1", runs=2).has_failed = True
    lab.world.surroundings.ism_hidden_indices |= {"index-1", ".opendistro-ism-config"}
    assert await list_findings(lab, "no_failed_policies") == wording


async def test_check_names_the_failure_of_a_policy_that_ism_hides(lab) -> None:
    manage_with_ism(lab.world, "index-1", runs=2).has_failed = True
    lab.world.surroundings.ism_hidden_policies.add("own")
    (finding,) = await list_findings(lab, "no_failed_policies")
    assert "POST _plugins/_ism/retry/index-1" in finding


async def test_status_names_a_policy_that_has_failed(lab) -> None:
    manage_with_ism(lab.world, "index-1", runs=2).has_failed = True
    assert [step.commands[-1] for step in (await summarize(lab)).steps] == ["POST _plugins/_ism/retry/index-1"]


async def test_check_names_an_action_that_can_time_out(lab, wording) -> None:
    manage_with_ism(lab.world, "index-1", MERGING, runs=2)
    assert (await list_findings(lab, "policies_keep_running"))[1:] == wording


async def test_approval_names_an_action_that_can_time_out(lab) -> None:
    manage_with_ism(lab.world, "index-1", MERGING, runs=2)
    (step,) = (await summarize_approval(lab)).steps
    assert "force_merge of index-1" in step.text


async def test_approval_names_a_pin_that_idle_ism_cannot_release(lab, wording) -> None:
    manage_with_ism(lab.world, "index-1")
    lab.world.create_index(IndexSpec("logs", 1, 1, MIB))
    summary = await summarize_approval(lab, lambda: pin_with_ism(lab.world, "logs", list(lab.world.nodes)[-1]))
    (approve,) = (action for action in summary.actions if action.kind is ActionKind.APPROVE)
    assert [approve.confirmation, *(f"{step.title}: {step.text}" for step in summary.steps)] == wording


@pytest.mark.long
@pytest.mark.slow
async def test_idle_time_of_ism_excludes_when_the_canary_was_down(lab) -> None:
    manage_with_ism(lab.world, "index-1")
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))

    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.clock.sleep(1800)
        canary = lab.world.nodes[task.total[0]]
        lab.world.stop(canary)
        lab.world.start(canary)
        await lab.clock.sleep(130)
        assert "ISM has been idle for 2 minutes" in (await summarize(lab)).detail


@pytest.mark.slow
async def test_end_of_task_names_an_action_that_ism_is_about_to_fail(lab, wording) -> None:
    manage_with_ism(lab.world, "index-1", MERGING, runs=2)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.clock.sleep(600)
    assert (await lab.finish_upgrade(task)).fail_message == wording


@pytest.mark.parametrize(
    ("action", "setting"),
    [({"allocation": {}}, "routing.allocation.require._name"), ({"replica_count": {}}, "number_of_replicas")],
)
async def test_no_remedy_changes_a_setting_that_ism_owns(lab, action, setting: str) -> None:
    async def list_advice() -> list[str]:
        strategy = Strategy.AUTO if "allocation" in action else Strategy.IN_PLACE
        report = await lab.service.check(lab.make_upgrade_request(strategy))
        assert report.blocking
        return [finding.remedy for finding in report.blocking if setting in finding.remedy]

    filters = {"index.routing.allocation.require._name": next(iter(lab.world.nodes))} if "allocation" in action else {}
    lab.world.create_index(IndexSpec("logs", 1, 0, MIB, filters))
    manage_with_ism(lab.world, "index-1")
    assert await list_advice() != []
    manage_with_ism(lab.world, "logs", {"warm": ([action], WAITING[1])})
    assert await list_advice() == []
