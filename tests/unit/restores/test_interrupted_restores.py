"""Tests that a killed restore is visible, and that the next holder of the cluster lease completes it."""

from collections.abc import Callable
from contextlib import asynccontextmanager, nullcontext
from itertools import count
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.restore import NO_INDICES
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator.entities import IndexSpec
from shardlift.store.database import StoreError
from shardlift.summary.data import SummaryState
from tests.support.clusters.restores import (
    SNAPSHOT,
    format_summary,
    kill_restore,
    kill_restore_at,
    list_closed,
    read_status,
    replace_indices,
    run_printed_restore,
    take_snapshot,
)
from tests.support.clusters.worlds import SimulationLab, open_lab

VIRTUAL_TIME = True
OLD, OTHER = "index-0", "index-1"
ZONE = "index.routing.allocation.require.zone"
HOURS_S = 5 * 3600
NEEDS_NOTHING = {SummaryState.OK, SummaryState.UPGRADABLE}


async def prepare(lab: SimulationLab) -> None:
    """Take the snapshot. In it, `OLD` has an alias, and a policy that would delete it. Both are gone afterward."""
    index = lab.world.indices[OLD]
    index.aliases["shelf"] = {}
    index.settings[ILM_POLICY] = "expire"
    lab.world.surroundings.policies["expire"] = {"delete": {"min_age": "1d", "actions": {"delete": {}}}}
    lab.world.surroundings.is_ilm_stopped = True
    await take_snapshot(lab)
    index.aliases.clear()
    del index.settings[ILM_POLICY]


@pytest.fixture(autouse=True)
async def saved(lab) -> None:
    await prepare(lab)


def get_policy(lab: SimulationLab) -> str | None:
    return lab.world.indices[OLD].settings.get(ILM_POLICY)


def choose_point(fatal: int) -> Callable[[str, str], bool]:
    """Choose a point before a request or after a change. Until the first index is closed, repeated polls count once."""
    points: list[tuple[str, str]] = []

    def is_fatal(*point: str) -> bool:
        if point not in points or ("before", "close_index") in points:
            points.append(point)
        return len(points) > fatal

    return is_fatal


@pytest.mark.slow
@pytest.mark.parametrize("successor", ["server", "printed command"])
async def test_restore_can_be_killed_at_each_request(tmp_path: Path, successor: str) -> None:
    """A filter that no node meets splits the restore into two requests."""
    left_closed = set()
    for fatal in count():
        (home := tmp_path / str(fatal)).mkdir()
        async with open_lab(home) as lab:
            lab.world.put_index_setting(OTHER, ZONE, "gone")
            await prepare(lab)
            if not await kill_restore(lab, choose_point(fatal)):
                break
            status = await read_status(lab, HOURS_S)
            left_closed.add(tuple(closed := list_closed(lab)))
            assert [name for name in (OLD, OTHER) if name in status.sentence] == closed
            assert status.state is SummaryState.NEEDS_OPERATOR or not (closed or get_policy(lab))
            told = ""
            if successor == "server":
                await lab.advance_jobs()
            elif status.state is SummaryState.NEEDS_OPERATOR:
                told = str((await run_printed_restore(lab, status)).report)
            status = await read_status(lab, HOURS_S)
            assert (list_closed(lab), get_policy(lab)) == ([], None)
            assert status.state in NEEDS_NOTHING
            is_restored = OLD in lab.world.restores
            assert ("shelf" in lab.world.indices[OLD].aliases) is (is_restored or bool(told))
            assert ("expire" in told + str(format_summary(status))) is is_restored, "the suspension is reported"
    assert {len(closed) for closed in left_closed} == {0, 1, 2}


async def test_status_names_closed_indices_and_prints_a_command_that_reopens_them(lab, wording) -> None:
    await kill_restore_at(lab, "after", "close_index")
    status = await read_status(lab)
    assert format_summary(status) == wording
    assert (await run_printed_restore(lab, status)).report.warnings == wording
    assert list_closed(lab) == []
    assert (await read_status(lab)).steps == ()


async def test_server_reopens_indices_and_status_says_that_they_were_not_restored(lab, wording) -> None:
    await kill_restore_at(lab, "before", "begin_restore")
    await lab.advance_jobs()
    assert list_closed(lab) == []
    assert [str(step.text) for step in (await read_status(lab)).steps] == wording
    assert await lab.service.leases.list_claimable() == ()


@pytest.mark.databases
async def test_any_holder_of_the_lease_reopens_indices(lab) -> None:
    await kill_restore_at(lab, "after", "close_index")
    await lab.service.snapshots.create(lab.cluster, "later")
    assert list_closed(lab) == []


async def test_policy_is_suspended_while_the_engine_is_still_restoring(lab) -> None:
    await kill_restore_at(lab, "after", "begin_restore")
    await lab.advance_jobs()
    assert get_policy(lab) is None
    status = await read_status(lab, 0)
    assert status.state is SummaryState.RUNNING
    assert any(command.startswith(f"PUT {OLD}/_settings") for step in status.steps for command in step.commands)


@pytest.mark.parametrize("request_name", ["close_index", "begin_restore"])
async def test_applied_request_is_not_reported_as_lost(lab, request_name: str) -> None:
    await kill_restore_at(lab, "after", request_name)
    await lab.clock.sleep(HOURS_S)
    with capture_logs() as logs:
        await replace_indices(lab)
    assert [entry["event"] for entry in logs if "unanswered" in entry["event"]] == []


async def test_index_that_an_operator_has_closed_after_its_restore_stays_closed(lab) -> None:
    await kill_restore_at(lab, "after", "begin_restore")
    await lab.clock.sleep(HOURS_S)
    lab.world.indices[OLD].closed = True
    assert OLD not in (await read_status(lab)).sentence
    await lab.advance_jobs()
    assert (list_closed(lab), get_policy(lab)) == ([OLD], None)


async def test_index_that_was_closed_before_the_restore_stays_closed(lab) -> None:
    lab.world.indices[OLD].closed = True
    await kill_restore_at(lab, "before", "begin_restore")
    await lab.advance_jobs()
    assert list_closed(lab) == [OLD]


@pytest.mark.parametrize("point", [("before", "begin_restore"), ("after", "begin_restore"), ("before", "objects")])
@pytest.mark.parametrize("is_closed", [False, True])
async def test_recreated_index_is_left_alone(lab, point: tuple[str, str], is_closed: bool) -> None:
    await kill_restore(lab, lambda *now: now == point and bool(point[1] != "objects" or lab.world.restores))
    await lab.clock.sleep(HOURS_S)
    lab.world.delete_index(OLD)
    lab.world.create_index(IndexSpec(OLD, 1, 0, 1000, {ILM_POLICY: "expire"}))
    lab.world.indices[OLD].closed = is_closed
    await lab.advance_jobs()
    assert (list_closed(lab), get_policy(lab), lab.world.indices[OLD].aliases) == ([OLD] * is_closed, "expire", {})
    await lab.service.restores.start_restore(lab.cluster, SNAPSHOT, indices=NO_INDICES, renaming=RenamePattern())
    assert get_policy(lab) == "expire"


@pytest.mark.databases
async def test_deleted_index_does_not_keep_the_others_closed(lab) -> None:
    await kill_restore_at(lab, "after", "close_index")
    lab.world.delete_index(OLD)
    assert OLD not in (await read_status(lab)).sentence
    await lab.advance_jobs()
    assert list_closed(lab) == []


async def test_printed_command_works_after_the_snapshot_is_deleted(lab) -> None:
    await kill_restore_at(lab, "after", "close_index")
    del lab.world.snapshots[SNAPSHOT]
    await run_printed_restore(lab, await read_status(lab))
    assert list_closed(lab) == []


async def test_failed_attempt_needs_an_operator_and_is_repeated_later(lab, wording) -> None:
    await kill_restore_at(lab, "after", "close_index")
    lab.world.surroundings.forbidden.add("open_index")
    await lab.advance_jobs()
    assert await lab.service.leases.list_claimable() == ()
    status = await read_status(lab)
    assert format_summary(status) == wording
    with pytest.raises(EngineError, match="unauthorized"):
        await run_printed_restore(lab, status)
    lab.world.surroundings.forbidden.clear()
    await lab.clock.sleep(60)
    await lab.advance_jobs()
    assert list_closed(lab) == []


async def test_cluster_is_not_forgotten_while_its_indices_are_closed(lab) -> None:
    await kill_restore_at(lab, "after", "close_index")
    lab.world.surroundings.forbidden.add("open_index")
    async with lab.service.leases.hold(lab.cluster.id) as lease:
        with pytest.raises(BusyError, match="unfinished"):
            await lab.service.adoption.forget(lab.cluster, lease, force=False)


async def test_restore_stays_unfinished_while_the_cluster_is_down(lab) -> None:
    await kill_restore_at(lab, "after", "close_index")
    for name in lab.world.nodes:
        lab.world.kill_node(name)
    await lab.advance_jobs()
    status = await read_status(lab)
    assert status.state is SummaryState.TROUBLE
    assert any(f"{OLD}, {OTHER} may be closed" in step.text for step in status.steps)
    for node in lab.world.nodes.values():
        lab.world.start(node)
    await lab.clock.sleep(600)
    await lab.advance_jobs()
    assert list_closed(lab) == []


async def test_policy_that_cannot_be_suspended_needs_an_operator_until_that_is_fixed(lab) -> None:
    await kill_restore_at(lab, "after", "begin_restore")
    lab.world.surroundings.forbidden.add("put_index_settings")
    await lab.advance_jobs()
    status = await read_status(lab, 600)
    assert status.state is SummaryState.NEEDS_OPERATOR
    lab.world.surroundings.forbidden.clear()
    assert (await run_printed_restore(lab, status)).report.missing == ()
    assert (await read_status(lab)).state in NEEDS_NOTHING


def fill_state_dir_after(lab: SimulationLab, request_name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def refuse(**_options: object):
        raise StoreError("database or disk is full")
        yield

    def fill(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", request_name):
            monkeypatch.setattr(lab.service.store.database, "write", refuse)

    lab.fault = fill


async def test_indices_are_reopened_although_the_state_directory_is_full(lab, monkeypatch) -> None:
    fill_state_dir_after(lab, "close_index", monkeypatch)
    with pytest.raises(StoreError):
        await replace_indices(lab)
    assert list_closed(lab) == []


async def test_policy_is_suspended_although_the_state_directory_is_full(lab, monkeypatch) -> None:
    fill_state_dir_after(lab, "begin_restore", monkeypatch)
    report = (await replace_indices(lab)).report
    assert (get_policy(lab), [entry.index for entry in report.suspended]) == (None, [OLD])


@pytest.mark.parametrize("forbidden", ["", "close_index", "begin_restore"])
async def test_restore_that_has_ended_leaves_no_work(lab, forbidden: str) -> None:
    lab.world.surroundings.forbidden.add(forbidden)
    with pytest.raises(RefusedError) if forbidden else nullcontext():
        await replace_indices(lab)
    assert await lab.service.leases.list_claimable() == ()
    assert (await read_status(lab, 600)).steps == ()


async def test_suspension_that_fails_once_is_sent_again(lab) -> None:
    def refuse(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "put_index_settings"):
            raise EngineError("master not discovered", status=503)

    await kill_restore_at(lab, "after", "begin_restore")
    lab.fault = refuse
    await lab.advance_jobs()
    lab.fault = lambda *_: None
    await lab.clock.sleep(60)
    await lab.advance_jobs()
    assert get_policy(lab) is None
