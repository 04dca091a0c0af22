"""Restores on a simulated cluster: what comes back, also under faults. test_css_restores.py has the APIs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model.values.renaming import Renaming
from shardlift.summary.of_restore import of_restore
from shardlift.work.restores import Begun, Standing
from tests.support.clusters.worlds import Lab, open_lab

VIRTUAL_TIME = True


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    """Each shard has got one document since the snapshot `saved`."""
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
    with pytest.raises(RefusedError, match="have room for 0 B"):
        await restore(lab, "second")
    failed = await standing(lab)
    words = of_restore(failed.snapshot, "books", failed.indices)
    assert (failed.status, words.sentence) == ("FAILED", "books could not restore copy from the snapshot saved.")
    assert "No node may take their shards" in words.advice


async def test_a_restore_waits_for_its_snapshot_and_for_a_task(lab: Lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "newer")
    with pytest.raises(BusyError, match="still runs"):
        await restore(lab, "copy", "newer")
    await lab.clock.sleep(600)
    await lab.submit()
    with pytest.raises(BusyError, match="is busy"):
        await restore(lab, "copy")
    assert "copy" not in lab.world.indices
