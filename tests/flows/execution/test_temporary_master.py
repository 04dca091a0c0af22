"""Tests for the temporary master, which votes while dedicated masters change zones and is removed afterward."""

from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from shardlift.cli.display.check import render_check_report
from shardlift.execution.executor import StepEvent
from shardlift.model import EngineKind, InstanceType, Task, TaskStatus
from shardlift.model.requests import MigrateRequest
from shardlift.server.native.check_summaries import attach_summary
from shardlift.server.native.schemas.checks import CheckAnswer
from shardlift.simulator.builder import make_sim_image
from shardlift.summary.check_loader import summarize_move_check
from tests.support.clusters.worlds import SimulationLab, open_lab
from tests.support.tasks.node_moves import assert_moved

VIRTUAL_TIME = True
A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
SPARE_NAME = "lab-1-spare-master"
pytestmark = pytest.mark.lab(masters=(A, A, A))


def make_spread_request(lab: SimulationLab) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, A, f"{A},{B},{C}", "ess-master", migrate_type="multi_az_change")


def list_dedicated_masters(lab: SimulationLab) -> list[str]:
    return [node.name for node in lab.cluster.nodes if node.instance_type is InstanceType.MASTER]


def list_live_eligible_nodes(lab: SimulationLab) -> list[str]:
    """Return the names of the running master-eligible nodes."""
    return [node.name for node in lab.world.nodes.values() if node.is_active_member and node.is_master_eligible]


def make_quorum_checker(lab: SimulationLab) -> Callable[[str, str, str], None]:
    """Return a hook that asserts, before each master stops, that three others can vote and all voters are up."""

    def check_quorum(when: str, what: str, where: str) -> None:
        if (when, what) != ("before", "host.stop") or not lab.world.nodes[where].is_master_eligible:
            return
        others = [name for name in list_live_eligible_nodes(lab) if name != where]
        assert len(others) >= 3, (where, others)
        live = {lab.world.nodes[name].node_id for name in list_live_eligible_nodes(lab)}
        assert {*lab.world.voters} <= live
        if "-spare-" in where:
            assert lab.world.nodes[where].node_id not in lab.world.voters
            assert lab.world.elected != where
        else:
            assert SPARE_NAME in others

    return check_quorum


async def assert_temporary_master_removed(lab: SimulationLab, task: Task) -> Task:
    done = await assert_moved(lab, task)
    assert lab.spares == []
    master_ids = {node.node_id for node in lab.world.nodes.values() if node.is_master_eligible}
    assert {*lab.world.voters} == master_ids
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [SPARE_NAME]
    return done


@pytest.mark.slow
async def test_temporary_master_runs_from_first_to_last_move(lab: SimulationLab) -> None:
    task = await lab.service.start_move(make_spread_request(lab))
    first, last = task.plan.nodes
    assert {first.name, last.name} < {*list_dedicated_masters(lab)}, "one master can stay"
    assert [(node.spare, node.spare_zone) for node in task.plan.nodes] == [(SPARE_NAME, first.to_zone)] * 2
    assert [node.creates_spare for node in task.plan.nodes] == [True, False]
    assert [node.empties_spare for node in task.plan.nodes] == [False, True]
    counts: Counter[int] = Counter()
    zones: set[str] = set()

    def record_masters(_event: StepEvent) -> None:
        counts[len(list_live_eligible_nodes(lab))] += 1
        zones.update(lab.world.nodes[name].zone for name in lab.spares)

    lab.fault = make_quorum_checker(lab)
    await lab.run_tasks(record_masters)
    await assert_temporary_master_removed(lab, task)
    assert min(counts) == 3
    assert max(counts) == 4
    assert zones == {first.to_zone}
    assert Counter(lab.world.nodes[name].zone for name in list_dedicated_masters(lab)) == {A: 1, B: 1, C: 1}
    order = [(effect, name) for effect, name in lab.world.effects if effect in {"create", "start", "stop", "delete"}]
    assert order == [
        ("create", SPARE_NAME),
        ("start", SPARE_NAME),
        ("stop", first.name),
        ("start", first.name),
        ("stop", last.name),
        ("start", last.name),
        ("stop", SPARE_NAME),
        ("delete", SPARE_NAME),
    ]
    assert lab.world.failed_writes == 0


@pytest.mark.slow
@pytest.mark.lab(zones=(A,), masters=(A, A, A))
async def test_data_nodes_move_first_without_temporary_master(lab: SimulationLab) -> None:
    """All nodes change zones, and the elected master moves last."""
    task = await lab.service.start_move(MigrateRequest(lab.cluster.id, A, D))
    assert [node.spare for node in task.plan.nodes] == [None] * 3 + [SPARE_NAME] * 3
    assert [node.creates_spare for node in task.plan.nodes] == [False] * 3 + [True, False, False]
    lab.fault = make_quorum_checker(lab)
    await lab.run_tasks()
    await assert_temporary_master_removed(lab, task)
    assert {node.zone for node in lab.world.nodes.values()} == {D}


async def test_temporary_master_appears_in_plan_and_node_list(
    lab: SimulationLab, capsys: pytest.CaptureFixture[str]
) -> None:
    report = await lab.service.check_move(make_spread_request(lab))
    assert report.plan is not None
    assert {node.spare for node in report.plan.nodes if node.has_temporary_master} == {SPARE_NAME}
    assert report.forecast is not None
    assert report.forecast.copies == 0
    summary = await summarize_move_check(lab.service, lab.cluster, make_spread_request(lab), report)
    shown = attach_summary(CheckAnswer.model_validate(report), summary).model_dump(mode="json")
    render_check_report(shown, lab.cluster.name).print()
    assert f"temporary master {SPARE_NAME} runs in {report.plan.nodes[0].to_zone}" in capsys.readouterr().out
    planned = shown["plan"]
    assert isinstance(planned, dict)
    assert [(node_plan["spare"], node_plan["spare_zone"]) for (node_plan,) in planned["batches"]] == [
        (SPARE_NAME, report.plan.nodes[0].to_zone)
    ] * 2
    assert lab.spares == [], "a check adds no node"
    task = await lab.service.start_move(make_spread_request(lab))
    await lab.crash_at_event("acted", task.total[0], 6)
    cluster = await lab.service.load_cluster(lab.cluster.id)
    shown = await lab.service.store.list_spare_nodes(cluster.id)
    assert [(node.name, node.zone, node.roles, node.instance_type) for node in shown] == [
        (SPARE_NAME, task.plan.nodes[0].to_zone, ("cluster_manager",), InstanceType.MASTER)
    ]
    assert (await lab.service.fetch_node_states(cluster, shown))[SPARE_NAME].is_responding
    assert (await lab.reload_task(task)).plan == task.plan, "the stored plan includes the temporary master"


async def test_master_migration_resumes_after_crash_at_every_point(lab: SimulationLab) -> None:
    task = await lab.service.start_move(make_spread_request(lab))
    visited, crashes = await lab.crash_at_every_step(task.id, not_at=task.total[:1])
    assert crashes > 50
    assert {("before", "host.create", SPARE_NAME), ("after", "host.delete", SPARE_NAME)} <= visited
    await lab.run_tasks()
    await assert_temporary_master_removed(lab, task)
    assert lab.world.failed_writes == 0


@pytest.mark.parametrize(("at", "order"), [(0, 4), (0, 9)])
async def test_abort_removes_temporary_master(lab: SimulationLab, at: int, order: int) -> None:
    task = await lab.service.start_move(make_spread_request(lab))
    victim = task.total[at]
    await lab.crash_at_event("acted", victim, order)
    assert lab.spares == [SPARE_NAME]
    await lab.service.abort(task.id)
    lab.fault = make_quorum_checker(lab)
    ended = await lab.run_tasks()
    half = at > 0 or order > 6
    assert ended.status is (TaskStatus.PARTIAL_FAILED if half else TaskStatus.FAILED), ended.fail_message
    await lab.clock.sleep(100)
    lab.world.advance()
    assert lab.spares == []
    assert sorted(list_live_eligible_nodes(lab)) == sorted(list_dedicated_masters(lab))
    assert {*lab.world.voters} == {lab.world.nodes[name].node_id for name in list_dedicated_masters(lab)}
    assert lab.settings == ({}, {}, set())


async def run_until_master_fails(lab: SimulationLab, at: int) -> Task:
    """Run a migration in which the master at the given position fails to start, and return the failed task."""
    task = await lab.service.start_move(make_spread_request(lab))
    lab.world.nodes[task.total[at]].starts = False
    failed = await lab.run_tasks()
    assert failed.status is TaskStatus.FAILED
    assert SPARE_NAME in (failed.fail_message or "")
    assert lab.spares == [SPARE_NAME], "three masters can vote while one is down"
    assert len(list_live_eligible_nodes(lab)) == 3
    return failed


@pytest.mark.slow
async def test_temporary_master_of_failed_task_is_kept_for_retry(lab: SimulationLab) -> None:
    task = await run_until_master_fails(lab, 1)
    assert await lab.service.leases.list_claimable() == (), "no work is pending before the retry"
    lab.world.repair()
    await lab.service.retry(task.id)
    lab.fault = make_quorum_checker(lab)
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [SPARE_NAME]


@pytest.mark.slow
async def test_abort_keeps_temporary_master_until_masters_rejoin(lab: SimulationLab) -> None:
    """One of three masters is down. Without the temporary master, only one node would vote."""
    task = await run_until_master_fails(lab, 0)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    assert lab.spares == [SPARE_NAME]
    assert len(lab.world.voters) == 3
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,), "a process will try again"
    lab.world.repair()
    lab.world.start(lab.world.nodes[task.total[0]])
    await lab.clock.sleep(100)
    await lab.run_tasks()
    assert lab.spares == []
    assert await lab.service.leases.list_claimable() == ()
    assert lab.world.voting_excluded == set()


@pytest.mark.slow
async def test_temporary_master_steps_down_before_removal(lab: SimulationLab) -> None:
    task = await lab.service.start_move(make_spread_request(lab))
    elected: list[str | None] = []

    def elect_temporary_master(event: StepEvent) -> None:
        if event == StepEvent("acted", task.total[1], 1):
            lab.world.elected = SPARE_NAME
        if event == StepEvent("begun", task.total[1], 12):
            elected.append(lab.world.elected)

    lab.fault = make_quorum_checker(lab)
    await lab.run_tasks(elect_temporary_master)
    await assert_temporary_master_removed(lab, task)
    assert elected == [SPARE_NAME]
    assert lab.world.elected in list_dedicated_masters(lab)
    assert lab.world.failed_writes == 0


@pytest.mark.slow
async def test_leftover_temporary_master_in_other_zone_is_replaced(lab: SimulationLab) -> None:
    task = await run_until_master_fails(lab, 0)
    lab.world.repair()
    lab.world.start(lab.world.nodes[task.total[0]])
    await lab.clock.sleep(100)
    new_task = await lab.service.start_move(MigrateRequest(lab.cluster.id, A, D, "ess-master"))
    zones: list[str] = []

    def record_spare_zones(_event: StepEvent) -> None:
        zones.extend(lab.world.nodes[name].zone for name in lab.spares)

    lab.fault = make_quorum_checker(lab)
    await lab.run_tasks(record_spare_zones)
    done = await lab.reload_task(new_task)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert zones[-1] == D
    assert lab.spares == []
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [SPARE_NAME] * 2


@pytest.mark.slow
async def test_temporary_master_on_elasticsearch_6(fast_home: Path) -> None:
    """The quorum is three of four masters, or three of five with the temporary master."""
    image = make_sim_image("6.8.23", EngineKind.ELASTICSEARCH)
    async with open_lab(fast_home, masters=(A,) * 4, runs=image, images=(image,)) as lab:
        lab.world.persistent["discovery.zen.minimum_master_nodes"] = "3"
        task = await lab.service.start_move(make_spread_request(lab))
        assert any(node.has_temporary_master for node in task.plan.nodes)
        done = await lab.run_tasks()
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        assert lab.spares == []
        assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [SPARE_NAME]
        assert lab.world.failed_writes == 0


@pytest.mark.slow
@pytest.mark.parametrize("order", [0, 12])
async def test_dead_temporary_master_is_restarted_only_if_still_needed(lab: SimulationLab, order: int) -> None:
    """The temporary master must be running before the second master stops, but is not needed afterward."""
    task = await lab.service.start_move(make_spread_request(lab))
    second = task.total[1]

    def kill_temporary_master(event: StepEvent) -> None:
        if event == StepEvent("begun", second, order):
            lab.world.kill_node(SPARE_NAME)
        if event == StepEvent("acted", second, 0):
            assert lab.world.nodes[SPARE_NAME].serving, "the engine still lists the dead node"

    lab.fault = make_quorum_checker(lab)
    done = await lab.run_tasks(kill_temporary_master)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.list_affected_nodes("start").count(SPARE_NAME) == (1 if order == 12 else 2)
    assert lab.world.failed_writes == 0


@pytest.mark.lab(zones=(A, B), masters=(A, B, C))
async def test_temporary_master_is_planned_only_when_master_moves(lab: SimulationLab) -> None:
    for kind, spares in (("ess-master", [(SPARE_NAME, True, True, D)]), ("ess", [(None, False, False, None)] * 2)):
        report = await lab.service.check_move(MigrateRequest(lab.cluster.id, A, D, kind))
        assert report.plan is not None, report.blocking
        planned = [
            (node_plan.spare, node_plan.creates_spare, node_plan.empties_spare, node_plan.spare_zone)
            for node_plan in report.plan.nodes
        ]
        assert planned == spares[: len(planned)]
