"""Tests for `shardlift reindex` on simulated clusters, including recovery after a server restart."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model import EngineKind, Version
from shardlift.model.requests import RestartRequest
from shardlift.service.operations import OperationStatus
from shardlift.simulator.build import sim_image
from shardlift.store.copying import hold_work
from tests.support.clusters.worlds import Crash, Lab

VIRTUAL_TIME = True

ES_7, ES_8, ES_9 = (sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.28", "8.19.21", "9.2.4"))


def age_file(home: Path) -> None:
    """Edit the simulated cluster's state file so that its indices are too old for OpenSearch 3."""
    (file,) = (file for file in home.rglob("*.json") if '"created_on"' in file.read_text())
    file.write_text(file.read_text().replace('"created_on":"2.19.4"', '"created_on":"1.3.20"'))


def test_the_command_shows_asks_and_rebuilds(books, fast_home: Path) -> None:
    target = ("--for", "opensearch:3.4.0")
    assert "can open all indices" in books("reindex", "books", *target)[2]
    age_file(fast_home)
    code, out, err = books("check", "books", "--to", "opensearch:3.4.0")
    assert (code, " shardlift reindex books --for opensearch:3.4.0\n" in out) == (3, True), err
    code, out, err = books("reindex", "books", *target)
    assert (code, "rebuilt-2-index-1" in out) == (2, True), err
    assert "confirmation is required, because this deletes 5 old indices" in err
    assert "Not in any snapshot: index-1, index-2, index-3, index-4, index-5." in " ".join(err.split())
    assert books("snapshot", "create", "books")[0] == 0
    code, plan, _ = books("reindex", "books", *target, "--check", "--json")
    assert (code, plan["done"], len(plan["rebuilds"]), plan["not_in_snapshot"]) == (0, False, 5, [])
    code, done, err = books("reindex", "books", *target, "--yes", "--json")
    assert (code, done["done"]) == (0, True), err
    assert books("check", "books", "--to", "opensearch:3.4.0")[0] == 0


async def wait(lab: Lab, operation_id: str) -> OperationStatus:
    await lab.advance()
    now = await lab.service.operations.show(operation_id)
    assert now.error is None, now.error
    return now.status


def age(lab: Lab) -> None:
    for index in lab.world.indices.values():
        index.created_on = Version(7, 17, 28)


async def half_built(lab: Lab) -> str:
    """Start a rebuild, crash while the first index is write-blocked, and return the operation ID."""

    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "block_writes"):
            raise Crash

    age(lab)
    lab.fault = crash
    operation = await lab.service.rebuilder.begin(lab.cluster, ES_9)
    with pytest.raises(Crash):
        await lab.advance()
    assert not lab.world.indices["index-0"].writable
    lab.fault = lambda _when, _what, _where: None
    return operation.id


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_after_a_crash_the_same_request_continues_the_job_and_a_task_waits_for_it(lab: Lab) -> None:
    operation_id = await half_built(lab)
    await lab.service.rebuilder.scan()
    assert (await lab.service.rebuilder.begin(lab.cluster, ES_9)).id == operation_id
    await lab.clock.sleep(600)
    task = await lab.service.move(RestartRequest(lab.cluster.id))
    assert await wait(lab, operation_id) is OperationStatus.SUCCESS
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}
    assert (await lab.task(task)).begun_at is None


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_a_failed_job_allows_writes_again_once_the_cluster_lets_it(lab: Lab) -> None:
    def refuse(when: str, _what: str, _where: str) -> None:
        if when == "before":
            raise EngineError("the cluster is read-only", status=403)

    operation_id = await half_built(lab)
    lab.fault = refuse
    await lab.advance()
    assert "read-only" in (await lab.service.operations.show(operation_id)).error.message
    assert not lab.world.indices["index-0"].writable
    lab.fault = lambda _when, _what, _where: None
    await lab.advance()
    assert {name: index.writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}
    assert (await lab.service.operations.show(operation_id)).status is OperationStatus.FAILED


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_after_a_restored_backup_only_the_index_that_refuses_writes_is_finished(lab: Lab) -> None:
    operation_id = await half_built(lab)
    async with lab.service.store.database.write() as connection:
        await connection.run_sync(hold_work, lab.clock.now())
    await lab.advance()
    assert (await lab.service.operations.show(operation_id)).status is OperationStatus.FAILED
    assert "index-0" in lab.world.indices
    await lab.service.rebuilder.scan()
    await lab.advance()
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "index-1"}
    assert all(index.writable for index in lab.world.indices.values())
    assert await wait(lab, (await lab.service.rebuilder.begin(lab.cluster, ES_9)).id) is OperationStatus.SUCCESS
    with pytest.raises(RefusedError, match="no index to rebuild"):
        await lab.service.rebuilder.begin(lab.cluster, ES_9)


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_an_aborted_operation_leaves_all_indices_writable(lab: Lab) -> None:
    age(lab)
    operation = await lab.service.rebuilder.begin(lab.cluster, ES_9)
    async with lab.working():
        while lab.world.indices["index-0"].writable:
            await lab.clock.sleep(0.1)
        ended = await lab.service.operations.abort(operation.id)
    assert "an operator aborted" in str(ended.error)
    assert {*lab.world.indices} == {"index-0", "index-1"}
    assert all(index.writable for index in lab.world.indices.values())


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_no_index_is_rebuilt_while_a_task_runs(lab: Lab) -> None:
    await lab.service.move(RestartRequest(lab.cluster.id))
    age(lab)
    with pytest.raises(BusyError):
        await lab.service.rebuilder.begin(await lab.service.cluster(lab.cluster.id), ES_9)


@pytest.mark.lab(images=(ES_7, ES_8, ES_9), runs=ES_7)
async def test_a_version_in_between_comes_first(lab: Lab) -> None:
    with pytest.raises(RefusedError, match="could not open the new indices") as refused:
        await lab.service.rebuilder.begin(lab.cluster, ES_9)
    assert "upgrade to an intermediate version first" in (refused.value.remedy or "")


@pytest.mark.parametrize(("status", "again"), [(403, False), (503, True), (None, True)])
async def test_no_cluster_holds_up_the_search_for_broken_rebuilds(lab: Lab, status: int | None, again: bool) -> None:
    """A 403 is not retried, because an account that cannot read mappings cannot have started a rebuild.

    The roles that Shardlift prints lack that permission.
    """
    asked = []

    def refuse(cluster: object) -> None:
        asked.append(cluster)
        raise EngineError("no", status=status)

    lab.service.backend.engine = refuse  # type: ignore[assignment, method-assign]
    with suppress(TimeoutError):
        async with asyncio.timeout(3600):
            await lab.service.rebuilder.scan()
    assert asked
    assert (len(asked) > 1) is again
