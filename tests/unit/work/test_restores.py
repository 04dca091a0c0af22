"""Tests for snapshot restores on a simulated cluster, including under injected faults.

test_css_restores.py covers the APIs.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import select

from shardlift.access.rights import Level, calling
from shardlift.errors import BusyError, EngineError, NotPermittedError, RefusedError, UsageError
from shardlift.model import SnapshotState
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import Renaming
from shardlift.store.encryption import key_id_of
from shardlift.store.tables import snapshot_objects
from shardlift.summary.of_restore import of_restore
from shardlift.work.admission import Patience
from shardlift.work.restores import Begun, Standing
from tests.support.clusters.worlds import Lab, open_lab

VIRTUAL_TIME = True


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    """Yield a simulated cluster in which each shard has one more document than in the snapshot "saved"."""
    async with open_lab(tmp_path, indices=1) as lab:
        (index,) = lab.world.indices.values()
        index.aliases["shelf"] = {}
        lab.world.write()
        await lab.service.snapshots.create(lab.cluster, "saved")
        await lab.clock.sleep(600)
        lab.world.write()
        yield lab


async def restore(lab: Lab, rename: str = "", snapshot: str = "saved") -> Begun:
    cluster = await lab.service.cluster(lab.cluster.id)
    return await lab.service.restores.begin(cluster, snapshot, renaming=Renaming.of_template(rename))


async def standing(lab: Lab, after_s: float = 600) -> Standing:
    await lab.clock.sleep(after_s)
    (found,) = (await lab.service.restores.standings(lab.cluster)).restores
    return found


async def test_a_copy_has_the_documents_of_the_snapshot_and_no_alias(lab: Lab) -> None:
    (name,) = lab.world.indices
    begun = await restore(lab, "copy")
    assert (begun.plan.indices, (await standing(lab, 0)).status) == ({name: "copy"}, "RUNNING")
    ended = await standing(lab)
    assert (ended.status, ended.indices[0].done_bytes) == ("SUCCESS", begun.plan.bytes)
    assert lab.world.shards["copy", 0].acknowledged == lab.world.shards[name, 0].acknowledged - 1 > 0
    assert (lab.world.indices["copy"].aliases, lab.world.lost(), lab.world.routing.unassigned()) == ({}, {}, [])


@pytest.mark.parametrize("alias_is_an_index", [False, True])
async def test_a_deleted_index_returns_with_its_aliases_if_it_can(lab: Lab, alias_is_an_index: bool) -> None:
    (name,) = lab.world.indices
    lab.world.indices[name].closed = True
    with pytest.raises(RefusedError, match="is a closed index"):
        await restore(lab)
    lab.world.delete_index(name)
    if alias_is_an_index:
        await restore(lab, "shelf")
    assert (await restore(lab)).plan.aliases is not alias_is_an_index
    assert [*lab.world.indices[name].aliases] == ([] if alias_is_an_index else ["shelf"])


@pytest.mark.parametrize("when", ["before", "after"])
async def test_a_lost_answer_is_a_success_and_a_lost_request_is_none(lab: Lab, when: str) -> None:
    def lose(now: str, what: str, _where: str) -> None:
        if (now, what) == (when, "begin_restore"):
            raise EngineError("no node could answer")

    lab.fault = lose
    if when == "after":
        await restore(lab, "copy")
    else:
        with pytest.raises(EngineError, match="no node could answer"):
            await restore(lab, "copy")
    assert ("copy" in lab.world.indices) is (when == "after")


async def test_full_disks_refuse_a_restore_or_let_it_fail(lab: Lab) -> None:
    await restore(lab, "copy")
    for node in lab.world.nodes:
        lab.world.fill_disk(node)
    with pytest.raises(RefusedError, match="has only 0 B of usable disk space"):
        await restore(lab, "second")
    failed = await standing(lab)
    words = of_restore(failed.snapshot, "books", failed.indices)
    assert (failed.status, words.sentence) == ("FAILED", "books could not restore copy from the snapshot saved.")
    assert "No node can hold their shards" in words.advice


async def test_a_restore_waits_for_its_snapshot_and_for_a_task(lab: Lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "newer")
    with pytest.raises(BusyError, match="is still running"):
        await restore(lab, "copy", "newer")
    await lab.clock.sleep(600)
    await lab.submit()
    with pytest.raises(BusyError, match="is busy"):
        await restore(lab, "copy")
    assert "copy" not in lab.world.indices


async def replace_index(lab: Lab, confirm: str = "lab-1", patience: Patience | None = None) -> Begun:
    options = RestoreOptions(replace=True, confirm=confirm)
    return await lab.service.restores.begin(
        lab.cluster, "saved", renaming=Renaming(), options=options, patience=patience
    )


async def test_replacing_needs_an_administrator_and_a_confirmation(lab: Lab) -> None:
    (name,) = lab.world.indices
    with calling(Level.PROJECT), pytest.raises(NotPermittedError):
        await replace_index(lab)
    with pytest.raises(UsageError, match=f"in lab-1, the restore will replace the documents in {name}"):
        await replace_index(lab, confirm="")
    assert [*lab.world.snapshots] == ["saved"]

    newest = lab.world.shards[name, 0].acknowledged
    begun = await replace_index(lab)
    assert ((await standing(lab)).status, begun.unsaved) == ("SUCCESS", ())
    assert lab.world.saved_indices[begun.safety_snapshot][name].documents[0] == newest
    assert (lab.world.shards[name, 0].acknowledged, lab.world.indices[name].aliases) == (newest - 1, {"shelf": {}})


async def test_an_index_that_the_safety_snapshot_cannot_save_is_named_before_and_after(tmp_path: Path) -> None:
    async with open_lab(tmp_path, indices=1, shards=3, replicas=0) as lab:
        (name,) = lab.world.indices
        await lab.service.snapshots.create(lab.cluster, "saved")
        await lab.clock.sleep(600)
        lab.world.kill_node(next(node for node in lab.world.nodes if node != lab.world.elected))
        await lab.clock.sleep(120)
        with pytest.raises(UsageError, match=f"unassigned primaries: {name}"):
            await replace_index(lab, confirm="")
        begun = await replace_index(lab)
        assert (begun.unsaved, [name in one for one in begun.report.warnings]) == ((name,), [True])


async def test_a_slow_safety_snapshot_replaces_nothing(lab: Lab) -> None:
    with pytest.raises(BusyError, match="nothing was replaced"):
        await replace_index(lab, patience=Patience(0))
    assert (lab.world.restores, any(one.closed for one in lab.world.indices.values())) == ({}, False)


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("call", ["take_snapshot", "close_index", "begin_restore"])
async def test_no_failure_leaves_the_index_closed(lab: Lab, when: str, call: str) -> None:
    def fail(now: str, what: str, _where: str) -> None:
        if (now, what) == (when, call):
            raise EngineError("no node could answer")

    lab.fault = fail
    with nullcontext() if (when, call) == ("after", "begin_restore") else pytest.raises(EngineError):
        await replace_index(lab)
    assert [one.closed for one in lab.world.indices.values()] == [False]


async def test_ctrl_c_after_the_close_lets_the_restore_start(lab: Lab) -> None:
    def interrupt(now: str, what: str, _where: str) -> None:
        if (now, what) == ("after", "close_index"):
            running.cancel()

    lab.fault, running = interrupt, asyncio.current_task()
    with pytest.raises(asyncio.CancelledError):
        await replace_index(lab)
    running.uncancel()
    assert (await standing(lab)).status == "SUCCESS"


async def test_an_unrelated_alias_does_not_stop_the_others(lab: Lab) -> None:
    (name,) = lab.world.indices
    await restore(lab, "copy")
    lab.world.indices["copy"].aliases["logs"] = {}
    lab.world.delete_index(name)
    assert (await restore(lab)).has_aliases
    assert [*lab.world.indices[name].aliases] == ["shelf"]


async def test_saved_objects_are_encrypted_survive_a_key_rotation_and_go_with_their_snapshot(lab: Lab) -> None:
    async def stored() -> list[str]:
        async with lab.service.store.database.read() as connection:
            return list(await connection.scalars(select(snapshot_objects.c.encrypted)))

    (before,) = await stored()
    keys = lab.service.keys._store
    keys.encryption.begin_rotation()
    await keys.reencrypt()
    keys.encryption.end_rotation()
    (after,) = await stored()
    assert key_id_of(before) not in {None, key_id_of(after)}
    assert (await restore(lab, "copy")).report.warnings == ()
    await lab.service.snapshots.delete(lab.cluster, "saved")
    assert await stored() == []


async def test_a_partial_snapshot_points_to_the_newest_complete_one(lab: Lab) -> None:
    (name,) = lab.world.indices
    await lab.service.snapshots.create(lab.cluster, "later")
    await lab.clock.sleep(600)
    lab.world.advance()
    lab.world.snapshots["later"] = replace(lab.world.snapshots["later"], state=SnapshotState.PARTIAL)
    lab.world.saved_indices["later"][name].complete = False
    with pytest.raises(RefusedError, match="missing shards") as refused:
        await restore(lab, "copy", "later")
    assert "the latest successful snapshot that contains them is saved, from" in refused.value.remedy
