"""Tests that the status and the check say whether rollover, deletion and backups work, and that their advice does."""

from dataclasses import replace

import pytest

from shardlift.engine.calls import Call
from shardlift.errors import EngineError
from shardlift.model import EngineKind, Strategy, TaskStatus
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, ObjectKind
from shardlift.model.lifecycle import ISM_ENABLED
from shardlift.simulator import lifecycle
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import IndexSpec, SlmRuns
from shardlift.simulator.objects import put_object
from shardlift.simulator.rest_api import respond
from shardlift.summary.data import Fact, Summary, SummaryState
from shardlift.summary.overview import needs_no_attention
from shardlift.summary.state_loader import load_cluster_state, load_project_states
from shardlift.summary.status_line import format_status_line
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.ism import manage_with_ism

VIRTUAL_TIME = True
ELASTICSEARCH = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.18.0", "8.19.0"))
pytestmark = pytest.mark.lab(images=ELASTICSEARCH, runs=ELASTICSEARCH[0])
on_opensearch = pytest.mark.lab()
POLL_S = 600
NIGHTLY = {"name": "<nightly-{now/d}>", "schedule": "0 30 3 1 1 ? 2098", "repository": "shardlift"}
RULES = {"no_failed_policies", "no_failed_snapshot_policies"}


async def summarize(lab) -> Summary:
    await lab.clock.sleep(31)  # the cached result expires
    state = await load_cluster_state(lab.service, await lab.reload_cluster())
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=False)


def make_request(lab):
    return replace(lab.make_upgrade_request(Strategy.IN_PLACE), image=ELASTICSEARCH[1].id)


def send_requests(lab, summary: Summary) -> None:
    lines = [line for step in summary.steps for line in step.commands]
    assert lines
    for line in lines:
        method, path = line.split()
        respond(lab.world, Call(method, f"/{path}"))


def add_rollover_without_alias(lab) -> None:
    phases = {"hot": {"actions": {"rollover": {"max_age": "9d"}}}}
    put_object(lab.world, ObjectKind.ILM_POLICY, "roll", {"policy": {"phases": phases}})
    now = str(lab.world.to_wall_time_ms(lab.world.now_s))
    lab.world.create_index(IndexSpec("logs-000001", settings={ILM_POLICY: "roll", "index.creation_date": now}))
    lifecycle.start_polling(lab.world, POLL_S)
    lifecycle.run_policies(lab.world)


def add_failed_backup(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    details = '{"type":"snapshot_exception","reason":"failed to create snapshot successfully"}'
    failure = {"time": lab.world.to_wall_time_ms(lab.world.now_s), "details": details}
    lab.world.surroundings.slm_runs["nightly"] = SlmRuns(last_failure=failure)


def deny_policies(_when: str, call: str, _where: str) -> None:
    if call == "policies":
        raise EngineError("the account lacks a privilege", status=403)


def break_everything(lab) -> None:
    lab.world.indices["index-0"].settings[ILM_POLICY] = "nosuch"
    add_failed_backup(lab)
    for feature in ("_ilm", "_slm"):
        respond(lab.world, Call("POST", f"/{feature}/stop"))


async def test_status_names_each_problem(lab, wording) -> None:
    break_everything(lab)
    summary = await summarize(lab)
    assert summary.state is SummaryState.NEEDS_OPERATOR
    assert [summary.sentence, *(step.title for step in summary.steps)] == wording


async def test_printed_requests_make_the_cluster_healthy(lab) -> None:
    break_everything(lab)
    send_requests(lab, await summarize(lab))
    lifecycle.start_polling(lab.world, POLL_S)
    await lab.clock.sleep(POLL_S)
    summary = await summarize(lab)
    assert (summary.state, summary.steps) == (SummaryState.UPGRADABLE, ())


async def test_cluster_list_names_the_problem(lab, wording) -> None:
    add_failed_backup(lab)
    (state,) = await load_project_states(lab.service, None)
    assert format_status_line(state, may_act=True) == wording


async def test_cluster_list_does_not_hide_an_unknown_status(lab) -> None:
    lab.interceptor.read_fault = deny_policies
    (state,) = await load_project_states(lab.service, None)
    assert not needs_no_attention(state)
    assert "unknown" in format_status_line(state, may_act=True)[1]


async def test_old_problems_only_warn(lab) -> None:
    break_everything(lab)
    report = await lab.service.check(make_request(lab))
    assert {finding.rule for finding in report.findings} >= RULES
    assert report.blocking == ()


@pytest.mark.slow
@pytest.mark.parametrize("polls", [1, 2])
async def test_task_does_not_report_an_old_failure_as_its_own(lab, polls: int) -> None:
    """The step is in `ERROR` when the task starts and retried when it ends, or the reverse."""
    add_rollover_without_alias(lab)
    await lab.clock.sleep(polls * POLL_S + 1)
    task = await lab.service.upgrade(make_request(lab))
    await lab.clock.sleep(POLL_S)
    task = await lab.run_tasks()
    assert (task.status, task.fail_message) == (TaskStatus.SUCCESS, None)


async def test_failing_step_is_reported_after_every_poll(lab) -> None:
    add_rollover_without_alias(lab)
    titles = []
    for _ in range(4):
        await lab.clock.sleep(POLL_S)
        titles += [step.title for step in (await summarize(lab)).steps]
    assert titles == [titles[0]] * 4


async def test_rollover_that_waits_after_its_repair_is_no_problem(lab) -> None:
    add_rollover_without_alias(lab)
    await lab.clock.sleep(3 * POLL_S + 1)
    lab.world.advance()
    lab.world.indices["logs-000001"].settings[ROLLOVER_ALIAS] = "logs"
    lab.world.indices["logs-000001"].aliases["logs"] = {"is_write_index": True}
    await lab.clock.sleep(4 * POLL_S)
    assert (await summarize(lab)).steps == ()
    assert lab.world.surroundings.step_details["logs-000001"].retries > 0


async def test_denied_read_is_not_healthy(lab, wording) -> None:
    lab.interceptor.read_fault = deny_policies
    summary = await summarize(lab)
    assert [summary.sentence, *(f"{fact.label}: {fact.answer}" for fact in summary.facts[-2:])] == wording


@on_opensearch
async def test_index_that_ism_hides_is_not_healthy(lab) -> None:
    manage_with_ism(lab.world, "index-1", runs=2).has_failed = True
    lab.world.surroundings.ism_hidden_indices.add("index-1")
    assert (await summarize(lab)).facts[-1] == Fact("Lifecycle policies", "Unknown")


@on_opensearch
async def test_disabled_ism_needs_an_operator(lab) -> None:
    manage_with_ism(lab.world, "index-1", runs=2)
    lab.world.transient[ISM_ENABLED] = "false"
    assert (await summarize(lab)).state is SummaryState.NEEDS_OPERATOR


async def test_cluster_list_reads_the_policies_once_in_five_minutes(lab) -> None:
    add_failed_backup(lab)
    reads: list[str] = []
    lab.interceptor.read_fault = lambda _when, call, _where: reads.append(call)
    for _ in range(9):
        await load_project_states(lab.service, None)
        await lab.clock.sleep(30)
    assert (reads.count("policies"), reads.count("observe")) == (1, 0)
