"""Tests for the temporary master, which votes while dedicated masters change zones and is removed afterward."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from shardlift.cli.display.check import check_sheet
from shardlift.execution.executor import Event
from shardlift.model import EngineKind, InstanceType, Task, TaskStatus
from shardlift.model.requests import MigrateRequest
from shardlift.server.native.schemas.checks import CheckAnswer
from shardlift.simulator.build import sim_image
from tests.support.clusters.worlds import Lab, open_lab
from tests.support.tasks.node_moves import assert_moved

VIRTUAL_TIME = True
A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
SPARE_NAME = "lab-1-spare-master"
pytestmark = pytest.mark.lab(masters=(A, A, A))


def spread(lab: Lab) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, A, f"{A},{B},{C}", "ess-master", migrate_type="multi_az_change")


def masters_of(lab: Lab) -> list[str]:
    return [node.name for node in lab.cluster.nodes if node.instance_type is InstanceType.MASTER]


def eligible(lab: Lab) -> list[str]:
    """Return the names of the running master-eligible nodes."""
    return [node.name for node in lab.world.nodes.values() if node.working and node.eligible]


def votes_at_stops(lab: Lab) -> Callable[[str, str, str], None]:
    """Return a hook that asserts, before each master stops, that three others can vote and all voters are up."""

    def observer(when: str, what: str, where: str) -> None:
        if (when, what) != ("before", "host.stop") or not lab.world.nodes[where].eligible:
            return
        others = [name for name in eligible(lab) if name != where]
        assert len(others) >= 3, (where, others)
        live = {lab.world.nodes[name].node_id for name in eligible(lab)}
        assert {*lab.world.voters} <= live
        if "-spare-" in where:
            assert lab.world.nodes[where].node_id not in lab.world.voters
            assert lab.world.elected != where
        else:
            assert SPARE_NAME in others

    return observer


async def assert_gone(lab: Lab, task: Task) -> Task:
    done = await assert_moved(lab, task)
    assert lab.spares == []
    own = {node.node_id for node in lab.world.nodes.values() if node.eligible}
    assert {*lab.world.voters} == own
    assert lab.effects_of("create") == lab.effects_of("delete") == [SPARE_NAME]
    return done


async def test_it_joins_before_the_first_move_and_leaves_after_the_last(lab: Lab) -> None:
    task = await lab.service.move(spread(lab))
    first, last = task.plan.nodes
    assert {first.name, last.name} < {*masters_of(lab)}, "one master can stay"
    assert [(node.spare, node.spare_zone) for node in task.plan.nodes] == [(SPARE_NAME, first.to_zone)] * 2
    assert [node.creates_spare for node in task.plan.nodes] == [True, False]
    assert [node.empties_spare for node in task.plan.nodes] == [False, True]
    fewest: Counter[int] = Counter()
    zones: set[str] = set()

    def observer(_event: Event) -> None:
        fewest[len(eligible(lab))] += 1
        zones.update(lab.world.nodes[name].zone for name in lab.spares)

    lab.fault = votes_at_stops(lab)
    await lab.drive(observer)
    await assert_gone(lab, task)
    assert min(fewest) == 3
    assert max(fewest) == 4
    assert zones == {first.to_zone}
    assert Counter(lab.world.nodes[name].zone for name in masters_of(lab)) == {A: 1, B: 1, C: 1}
    order = [(what, name) for what, name in lab.world.effects if what in {"create", "start", "stop", "delete"}]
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


@pytest.mark.lab(zones=(A,), masters=(A, A, A))
async def test_data_nodes_move_first_and_without_it(lab: Lab) -> None:
    """All nodes change zones, and the elected master moves last."""
    task = await lab.service.move(MigrateRequest(lab.cluster.id, A, D))
    assert [node.spare for node in task.plan.nodes] == [None] * 3 + [SPARE_NAME] * 3
    assert [node.creates_spare for node in task.plan.nodes] == [False] * 3 + [True, False, False]
    lab.fault = votes_at_stops(lab)
    await lab.drive()
    await assert_gone(lab, task)
    assert {node.zone for node in lab.world.nodes.values()} == {D}


async def test_operators_can_see_it(lab: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    report = await lab.service.check_move(spread(lab))
    assert report.plan is not None
    assert {node.spare for node in report.plan.nodes if node.has_temporary_master} == {SPARE_NAME}
    assert report.forecast is not None
    assert report.forecast.copies == 0
    shown = CheckAnswer.model_validate(report).model_dump(mode="json")
    check_sheet(shown, lab.cluster.name).print()
    assert f"temporary master {SPARE_NAME} runs in {report.plan.nodes[0].to_zone}" in capsys.readouterr().out
    planned = shown["plan"]
    assert isinstance(planned, dict)
    assert [(one["spare"], one["spare_zone"]) for (one,) in planned["batches"]] == [
        (SPARE_NAME, report.plan.nodes[0].to_zone)
    ] * 2
    assert lab.spares == [], "a check adds no node"
    task = await lab.service.move(spread(lab))
    await lab.crash_at("acted", task.total[0], 6)
    cluster = await lab.service.cluster(lab.cluster.id)
    shown = await lab.service.store.spares(cluster.id)
    assert [(one.name, one.zone, one.roles, one.instance_type) for one in shown] == [
        (SPARE_NAME, task.plan.nodes[0].to_zone, ("cluster_manager",), InstanceType.MASTER)
    ]
    assert (await lab.service.node_states(cluster, shown))[SPARE_NAME].answers
    assert (await lab.task(task)).plan == task.plan, "the stored plan has it"


async def test_crash_at_every_point(lab: Lab) -> None:
    task = await lab.service.move(spread(lab))
    met, crashes = await lab.crash_everywhere(task.id, not_at=task.total[:1])
    assert crashes > 50
    assert {("before", "host.create", SPARE_NAME), ("after", "host.delete", SPARE_NAME)} <= met
    await lab.drive()
    await assert_gone(lab, task)
    assert lab.world.failed_writes == 0


@pytest.mark.parametrize(("at", "order"), [(0, 4), (0, 9)])
async def test_an_abort_removes_the_temporary_master(lab: Lab, at: int, order: int) -> None:
    task = await lab.service.move(spread(lab))
    victim = task.total[at]
    await lab.crash_at("acted", victim, order)
    assert lab.spares == [SPARE_NAME]
    await lab.service.abort(task.id)
    lab.fault = votes_at_stops(lab)
    ended = await lab.drive()
    half = at > 0 or order > 6
    assert ended.status is (TaskStatus.PARTIAL_FAILED if half else TaskStatus.FAILED), ended.fail_message
    await lab.clock.sleep(100)
    lab.world.advance()
    assert lab.spares == []
    assert sorted(eligible(lab)) == sorted(masters_of(lab))
    assert {*lab.world.voters} == {lab.world.nodes[name].node_id for name in masters_of(lab)}
    assert lab.settings == ({}, {}, set())


async def failed_at(lab: Lab, at: int) -> Task:
    """Run a migration in which the master at the given position fails to start, and return the failed task."""
    task = await lab.service.move(spread(lab))
    lab.world.nodes[task.total[at]].starts = False
    failed = await lab.drive()
    assert failed.status is TaskStatus.FAILED
    assert SPARE_NAME in (failed.fail_message or "")
    assert lab.spares == [SPARE_NAME], "three masters vote although one is away"
    assert len(eligible(lab)) == 3
    return failed


async def test_it_waits_for_the_retry_of_a_failed_task(lab: Lab) -> None:
    task = await failed_at(lab, 1)
    assert await lab.service.leases.claimable() == (), "no process has work before the retry"
    lab.world.repair()
    await lab.service.retry(task.id)
    lab.fault = votes_at_stops(lab)
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.effects_of("create") == lab.effects_of("delete") == [SPARE_NAME]


async def test_after_an_abort_it_stays_until_the_masters_are_back(lab: Lab) -> None:
    """One of three masters is down. Without the temporary master, only one node would vote."""
    task = await failed_at(lab, 0)
    await lab.service.abort(task.id)
    await lab.drive()
    assert lab.spares == [SPARE_NAME]
    assert len(lab.world.voters) == 3
    assert await lab.service.leases.claimable() == (lab.cluster.id,), "a process will try again"
    lab.world.repair()
    lab.world.start(lab.world.nodes[task.total[0]])
    await lab.clock.sleep(100)
    await lab.drive()
    assert lab.spares == []
    assert await lab.service.leases.claimable() == ()
    assert lab.world.voting_excluded == set()


async def test_it_hands_over_the_mastership_before_it_leaves(lab: Lab) -> None:
    task = await lab.service.move(spread(lab))
    elected: list[str | None] = []

    def choose(event: Event) -> None:
        if event == Event("acted", task.total[1], 1):
            lab.world.elected = SPARE_NAME
        if event == Event("begun", task.total[1], 12):
            elected.append(lab.world.elected)

    lab.fault = votes_at_stops(lab)
    await lab.drive(choose)
    await assert_gone(lab, task)
    assert elected == [SPARE_NAME]
    assert lab.world.elected in masters_of(lab)
    assert lab.world.failed_writes == 0


async def test_shardlift_replaces_one_of_an_earlier_move_in_another_zone(lab: Lab) -> None:
    task = await failed_at(lab, 0)
    lab.world.repair()
    lab.world.start(lab.world.nodes[task.total[0]])
    await lab.clock.sleep(100)
    again = await lab.service.move(MigrateRequest(lab.cluster.id, A, D, "ess-master"))
    zones: list[str] = []

    def observer(_event: Event) -> None:
        zones.extend(lab.world.nodes[name].zone for name in lab.spares)

    lab.fault = votes_at_stops(lab)
    await lab.drive(observer)
    done = await lab.task(again)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert zones[-1] == D
    assert lab.spares == []
    assert lab.effects_of("create") == lab.effects_of("delete") == [SPARE_NAME] * 2


async def test_elasticsearch_6_with_a_temporary_master(fast_home: Path) -> None:
    """The quorum is three of four masters, or three of five with the temporary master."""
    image = sim_image("6.8.23", EngineKind.ELASTICSEARCH)
    async with open_lab(fast_home, masters=(A,) * 4, runs=image, images=(image,)) as lab:
        lab.world.persistent["discovery.zen.minimum_master_nodes"] = "3"
        task = await lab.service.move(spread(lab))
        assert any(node.has_temporary_master for node in task.plan.nodes)
        done = await lab.drive()
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        assert lab.spares == []
        assert lab.effects_of("create") == lab.effects_of("delete") == [SPARE_NAME]
        assert lab.world.failed_writes == 0


@pytest.mark.parametrize("order", [0, 12])
async def test_shardlift_restarts_it_only_if_a_master_still_has_to_move(lab: Lab, order: int) -> None:
    """The temporary master must be running before the second master stops, but is not needed afterward."""
    task = await lab.service.move(spread(lab))
    second = task.total[1]

    def die(event: Event) -> None:
        if event == Event("begun", second, order):
            lab.world.kill_node(SPARE_NAME)
        if event == Event("acted", second, 0):
            assert lab.world.nodes[SPARE_NAME].serving, "the engine still lists the dead node"

    lab.fault = votes_at_stops(lab)
    done = await lab.drive(die)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.effects_of("start").count(SPARE_NAME) == (1 if order == 12 else 2)
    assert lab.world.failed_writes == 0


@pytest.mark.lab(zones=(A, B), masters=(A, B, C))
async def test_one_moving_master_has_it_too_and_data_nodes_need_none(lab: Lab) -> None:
    for kind, spares in (("ess-master", [(SPARE_NAME, True, True, D)]), ("ess", [(None, False, False, None)] * 2)):
        report = await lab.service.check_move(MigrateRequest(lab.cluster.id, A, D, kind))
        assert report.plan is not None, report.blocking
        found = [(one.spare, one.creates_spare, one.empties_spare, one.spare_zone) for one in report.plan.nodes]
        assert found == spares[: len(found)]
