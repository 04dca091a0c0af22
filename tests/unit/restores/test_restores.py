"""Tests for snapshot restores on a simulated cluster, including under injected faults.

test_css_restores.py covers the APIs.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import select

from shardlift.access.permissions import AccessLevel, use_access_level
from shardlift.admission.admission import RequestDeadline
from shardlift.errors import BusyError, EngineError, NotPermittedError, RefusedError, UsageError
from shardlift.model import SnapshotState
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.restores.service import SnapshotRestoreState, StartedRestore
from shardlift.store.encryption import parse_key_id
from shardlift.store.tables import snapshot_objects
from shardlift.summary.restore_summary import summarize_restore
from tests.support.clusters.worlds import SimulationLab, open_lab

VIRTUAL_TIME = True


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[SimulationLab]:
    """Yield a simulated cluster in which each shard has one more document than in the snapshot "saved"."""
    async with open_lab(tmp_path, indices=1) as lab:
        (index,) = lab.world.indices.values()
        index.aliases["shelf"] = {}
        lab.world.write()
        await lab.service.snapshots.create(lab.cluster, "saved")
        await lab.clock.sleep(600)
        lab.world.write()
        yield lab


async def start_restore(lab: SimulationLab, rename: str = "", snapshot: str = "saved") -> StartedRestore:
    cluster = await lab.service.load_cluster(lab.cluster.id)
    return await lab.service.restores.start_restore(cluster, snapshot, renaming=RenamePattern.from_template(rename))


async def fetch_restore_state(lab: SimulationLab, after_s: float = 600) -> SnapshotRestoreState:
    await lab.clock.sleep(after_s)
    (restore,) = (await lab.service.restores.list_restores(lab.cluster)).restores
    return restore


async def test_renamed_restore_has_snapshot_documents_and_no_aliases(lab: SimulationLab) -> None:
    (name,) = lab.world.indices
    started = await start_restore(lab, "copy")
    assert (started.plan.indices, (await fetch_restore_state(lab, 0)).status) == ({name: "copy"}, "RUNNING")
    ended = await fetch_restore_state(lab)
    assert (ended.status, ended.indices[0].done_bytes) == ("SUCCESS", started.plan.bytes)
    assert lab.world.shards["copy", 0].acknowledged == lab.world.shards[name, 0].acknowledged - 1 > 0
    assert (lab.world.indices["copy"].aliases, lab.world.count_lost_writes(), lab.world.routing.list_unassigned()) == (
        {},
        {},
        [],
    )


@pytest.mark.parametrize("alias_is_an_index", [False, True])
async def test_deleted_index_is_restored_with_aliases_unless_they_conflict(
    lab: SimulationLab, alias_is_an_index: bool, wording
) -> None:
    (name,) = lab.world.indices
    lab.world.indices[name].closed = True
    with pytest.raises(RefusedError) as raised:
        await start_restore(lab)
    assert raised.value.message == wording
    lab.world.delete_index(name)
    if alias_is_an_index:
        await start_restore(lab, "shelf")
    assert (await start_restore(lab)).plan.aliases is not alias_is_an_index
    assert [*lab.world.indices[name].aliases] == ([] if alias_is_an_index else ["shelf"])


@pytest.mark.parametrize("when", ["before", "after"])
async def test_restore_tolerates_lost_response_but_fails_on_lost_request(lab: SimulationLab, when: str) -> None:
    def drop_connection(now: str, what: str, _where: str) -> None:
        if (now, what) == (when, "begin_restore"):
            raise EngineError("no node could answer")

    lab.fault = drop_connection
    if when == "after":
        await start_restore(lab, "copy")
    else:
        with pytest.raises(EngineError, match="no node could answer"):
            await start_restore(lab, "copy")
    assert ("copy" in lab.world.indices) is (when == "after")


async def test_restore_is_refused_or_fails_if_disks_are_full(lab: SimulationLab, wording) -> None:
    await start_restore(lab, "copy")
    for node in lab.world.nodes:
        lab.world.fill_disk(node)
    with pytest.raises(RefusedError) as raised:
        await start_restore(lab, "second")
    assert " 0 B" in raised.value.message
    assert raised.value.message == wording
    failed = await fetch_restore_state(lab)
    summary = summarize_restore(failed.snapshot, "books", failed.indices)
    assert failed.status == "FAILED"
    assert [summary.sentence, summary.advice] == wording


async def test_restore_is_refused_while_snapshot_or_task_is_running(lab: SimulationLab, wording) -> None:
    await lab.service.snapshots.create(lab.cluster, "newer")
    with pytest.raises(BusyError) as raised:
        await start_restore(lab, "copy", "newer")
    assert raised.value.message == wording
    await lab.clock.sleep(600)
    await lab.submit_upgrade()
    with pytest.raises(BusyError) as raised:
        await start_restore(lab, "copy")
    assert "UPGRADING" in raised.value.message
    assert "copy" not in lab.world.indices


async def replace_index(
    lab: SimulationLab, confirm: str = "lab-1", deadline: RequestDeadline | None = None
) -> StartedRestore:
    options = RestoreOptions(replace=True, confirm=confirm)
    return await lab.service.restores.start_restore(
        lab.cluster, "saved", renaming=RenamePattern(), options=options, deadline=deadline
    )


async def test_restore_over_existing_index_requires_administrator_and_confirmation(lab: SimulationLab, wording) -> None:
    (name,) = lab.world.indices
    with use_access_level(AccessLevel.PROJECT), pytest.raises(NotPermittedError):
        await replace_index(lab)
    with pytest.raises(UsageError) as raised:
        await replace_index(lab, confirm="")
    assert (raised.value.field, name in raised.value.message) == ("confirm", True)
    assert raised.value.message == wording
    assert [*lab.world.snapshots] == ["saved"]

    newest = lab.world.shards[name, 0].acknowledged
    started = await replace_index(lab)
    assert ((await fetch_restore_state(lab)).status, started.unsaved) == ("SUCCESS", ())
    assert lab.world.saved_indices[started.safety_snapshot][name].documents[0] == newest
    assert (lab.world.shards[name, 0].acknowledged, lab.world.indices[name].aliases) == (newest - 1, {"shelf": {}})


@pytest.mark.slow
async def test_restore_can_be_undone_with_long_index_list(tmp_path: Path) -> None:
    async with open_lab(tmp_path, indices=150, shards=1, replicas=0) as lab:
        await lab.service.snapshots.create(lab.cluster, "saved")
        await lab.clock.sleep(3600)
        started = await replace_index(lab)
        await lab.clock.sleep(3600)
        indices = ",".join(started.plan.replaced)
        assert len(indices) > 1024
        options = RestoreOptions(replace=True, confirm=lab.cluster.name)
        undo = await lab.service.restores.start_restore(
            started.target, started.safety_snapshot, indices=indices, renaming=RenamePattern(), options=options
        )
        assert undo.plan.replaced == started.plan.replaced


async def test_restore_limits_length_of_wildcard_patterns(lab: SimulationLab) -> None:
    with pytest.raises(UsageError, match="patterns exceed 1024"):
        await lab.service.restores.start_restore(lab.cluster, "saved", indices="a*," * 400, renaming=RenamePattern())


async def test_nothing_is_replaced_if_safety_snapshot_times_out(lab: SimulationLab, wording) -> None:
    with pytest.raises(BusyError) as raised:
        await replace_index(lab, deadline=RequestDeadline(0))
    (safety_snapshot,) = lab.world.snapshots.keys() - {"saved"}
    assert raised.value.message.replace(safety_snapshot, "<safety-snapshot>") == wording
    assert (lab.world.restores, any(index.closed for index in lab.world.indices.values())) == ({}, False)


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("call", ["take_snapshot", "close_index", "begin_restore"])
async def test_index_is_not_left_closed_after_failure(lab: SimulationLab, when: str, call: str) -> None:
    def fail_call(now: str, what: str, _where: str) -> None:
        if (now, what) == (when, call):
            raise EngineError("no node could answer")

    lab.fault = fail_call
    with nullcontext() if when == "after" else pytest.raises(EngineError):  # a lost response only delays it
        await replace_index(lab)
    assert [index.closed for index in lab.world.indices.values()] == [False]


async def test_restore_still_starts_if_interrupted_after_closing_index(lab: SimulationLab) -> None:
    def interrupt(now: str, what: str, _where: str) -> None:
        if (now, what) == ("after", "close_index"):
            running.cancel()

    lab.fault, running = interrupt, asyncio.current_task()
    with pytest.raises(asyncio.CancelledError):
        await replace_index(lab)
    running.uncancel()
    assert (await fetch_restore_state(lab)).status == "SUCCESS"


async def test_refusal_that_only_mentions_an_alias_does_not_drop_the_aliases(lab: SimulationLab) -> None:
    def refuse_once(when: str, what: str, _where: str) -> None:
        if when == "before" and "restore" in what:
            lab.fault = lambda *_: None
            raise EngineError("[aliases-1] is being deleted", status=400, types={"concurrent_snapshot_exception"})

    lab.world.delete_index(*lab.world.indices)
    lab.fault = refuse_once
    with pytest.raises(RefusedError):
        await start_restore(lab)


async def test_unrelated_alias_does_not_prevent_restoring_aliases(lab: SimulationLab) -> None:
    (name,) = lab.world.indices
    await start_restore(lab, "copy")
    lab.world.indices["copy"].aliases["logs"] = {}
    lab.world.delete_index(name)
    assert (await start_restore(lab)).has_aliases
    assert [*lab.world.indices[name].aliases] == ["shelf"]


async def test_stored_snapshot_metadata_survives_key_rotation_and_is_deleted_with_snapshot(lab: SimulationLab) -> None:
    async def load_encrypted_objects() -> list[str]:
        async with lab.service.store.database.read() as connection:
            return list(await connection.scalars(select(snapshot_objects.c.encrypted)))

    (before,) = await load_encrypted_objects()
    keys = lab.service.keys._store
    keys.encryption.begin_rotation()
    await keys.reencrypt()
    keys.encryption.end_rotation()
    (after,) = await load_encrypted_objects()
    assert parse_key_id(before) not in {None, parse_key_id(after)}
    assert (await start_restore(lab, "copy")).report.warnings == ()
    await lab.service.snapshots.delete(lab.cluster, "saved")
    assert await load_encrypted_objects() == []


async def test_partial_snapshot_error_suggests_latest_complete_snapshot(lab: SimulationLab, wording) -> None:
    (name,) = lab.world.indices
    await lab.service.snapshots.create(lab.cluster, "later")
    await lab.clock.sleep(600)
    lab.world.advance()
    lab.world.snapshots["later"] = replace(lab.world.snapshots["later"], state=SnapshotState.PARTIAL)
    lab.world.saved_indices["later"][name].complete = False
    with pytest.raises(RefusedError) as refused:
        await start_restore(lab, "copy", "later")
    assert "saved" in refused.value.remedy
    assert refused.value.explanation == wording
