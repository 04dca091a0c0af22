"""Tests for `shardlift reindex` on simulated clusters, including recovery after a server restart."""

import asyncio
import io
from contextlib import suppress
from pathlib import Path

import pytest

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model import EngineKind, Version
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.requests import RestartRequest
from shardlift.operations import OperationStatus
from shardlift.simulator.builder import make_sim_image
from shardlift.store.copying import pause_restored_tasks
from tests.support.clusters.state_file import backdate_indices_on_disk
from tests.support.clusters.worlds import Crash, SimulationLab, make_cluster

VIRTUAL_TIME = True

ES_7, ES_8, ES_9 = (make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.28", "8.19.21", "9.2.4"))


@pytest.mark.slow
def test_reindex_shows_plan_and_rebuilds_after_confirmation(books, fast_home: Path, wording) -> None:
    target = ("--for", "opensearch:3.4.0")
    assert books("reindex", "books", *target)[2] == wording(name="nothing_to_rebuild")
    backdate_indices_on_disk(fast_home)
    code, out, err = books("check", "books", "--to", "opensearch:3.4.0")
    assert (code, " shardlift upgrade books --to opensearch:3.4.0 --reindex --watch\n" in out) == (3, True), err
    code, out, err = books("reindex", "books", *target)
    assert (code, "rebuilt-2-index-1" in out) == (2, True), err
    assert " ".join(err.split()) == wording(name="unconfirmed")
    assert books("snapshot", "create", "books")[0] == 0
    code, plan, _ = books("reindex", "books", *target, "--check", "--json")
    assert (code, plan["done"], len(plan["rebuilds"]), plan["not_in_snapshot"]) == (0, False, 5, [])
    code, done, err = books("reindex", "books", *target, "--yes", "--json")
    assert (code, done["done"]) == (0, True), err
    assert {"index": "index-1", "new": "rebuilt-2-index-1", "warning": ""} in done["results"]
    assert books("check", "books", "--to", "opensearch:3.4.0")[0] == 0


REINDEX = ("reindex", "books", "--for", "opensearch:3.4.0")
UPGRADE = ("upgrade", "books", "--to", "opensearch:3.4.0", "--reindex")


@pytest.fixture
def answer(monkeypatch: pytest.MonkeyPatch, books, fast_home: Path):
    """A function that runs a command on a cluster with old indices, and types the answers on its terminal."""
    backdate_indices_on_disk(fast_home)
    for module in ("display.prompts", "commands.upgrade_start"):
        monkeypatch.setattr(f"shardlift.cli.{module}.is_interactive", lambda: True)

    def run(words: tuple[str, ...], typed: str):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        return books(*words)

    return run


def count_snapshots(books) -> int:
    return len(books("snapshot", "list", "books", "--json")[1]["snapshots"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "typed", "expected"),
    [
        (REINDEX, "\n", (2, 0)),
        (REINDEX, "y\n", (0, 1)),
        ((*REINDEX, "--yes"), "", (0, 1)),
        ((*REINDEX, "--yes", "--no-snapshot"), "", (0, 0)),
        (UPGRADE, "\n", (3, 0)),
        (UPGRADE, "y\n", (0, 2)),
    ],
)
def test_snapshot_is_taken_only_after_a_yes(books, answer, words, typed: str, expected: tuple) -> None:
    """`expected`: the exit code and the number of snapshots."""
    assert (answer(words, typed)[0], count_snapshots(books)) == expected


@pytest.mark.slow
def test_no_snapshot_is_offered_if_all_indices_are_in_one(books, answer) -> None:
    books("snapshot", "create", "books")
    code, _, err = answer(REINDEX, "y\n")
    assert (code, "Take a snapshot" in err) == (0, False)


@pytest.mark.slow
def test_confirmation_and_result_give_the_new_names(answer, wording) -> None:
    _, out, err = answer(REINDEX, "y\n")
    assert "rebuilt-2-index-1" in out
    assert [err.partition("[y/N]")[0], err[err.index("Rebuilt 5") :]] == wording(name="reindex")


@pytest.mark.slow
def test_confirmation_of_an_upgrade_gives_the_new_names(answer, wording) -> None:
    _, out, err = answer(UPGRADE, "\n")
    assert [out[out.index("OpenSearch 3.4.0 cannot") : out.index("Plan")], err[err.index("Rebuild these") :]] == wording


async def wait_for_operation(lab: SimulationLab, operation_id: str) -> OperationStatus:
    await lab.advance_jobs()
    operation = await lab.service.operations.show(operation_id)
    assert operation.error is None, operation.error
    return operation.status


def backdate_indices(lab: SimulationLab) -> None:
    for index in lab.world.indices.values():
        index.created_on = Version(7, 17, 28)


async def crash_during_rebuild(lab: SimulationLab) -> str:
    """Start a rebuild, crash while the first index is write-blocked, and return the operation ID."""

    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "block_writes"):
            raise Crash

    backdate_indices(lab)
    lab.fault = crash
    operation = await lab.service.reindexing.start(lab.cluster, ES_9)
    with pytest.raises(Crash):
        await lab.advance_jobs()
    assert not lab.world.indices["index-0"].is_writable
    lab.fault = lambda _when, _what, _where: None
    return operation.id


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_crashed_rebuild_resumes_before_new_task_starts(lab: SimulationLab) -> None:
    operation_id = await crash_during_rebuild(lab)
    await lab.service.reindexing.resume_orphaned_rebuilds()
    assert (await lab.service.reindexing.start(lab.cluster, ES_9)).id == operation_id
    await lab.clock.sleep(600)
    task = await lab.service.start_move(RestartRequest(lab.cluster.id))
    assert await wait_for_operation(lab, operation_id) is OperationStatus.SUCCESS
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}
    assert (await lab.reload_task(task)).begun_at is None


@pytest.mark.slow
@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_resumed_job_removes_its_template_if_the_indices_were_deleted(lab: SimulationLab) -> None:
    templates = lab.world.surroundings.templates
    templates["all"] = {"index_patterns": ["*"], "template": {"aliases": {"everything": {}}}}
    operation_id = await crash_during_rebuild(lab)
    assert [*templates] == ["all", "shardlift-rebuild"]
    for name in [*lab.world.indices]:
        lab.world.delete_index(name)
    assert await wait_for_operation(lab, operation_id) is OperationStatus.SUCCESS
    assert [*templates] == ["all"]


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_rebuild_respects_and_holds_the_claim(lab: SimulationLab) -> None:
    lab.world.persistent[f"{CLAIM_PREFIX}other"] = "books in state directory 0123456789ab"
    backdate_indices(lab)
    with pytest.raises(BusyError):
        await lab.service.reindexing.start(lab.cluster, ES_9)
    lab.world.persistent.clear()
    operation_id = await crash_during_rebuild(lab)
    assert [*lab.world.persistent] == [CLAIM_PREFIX + lab.cluster.id]
    assert (await wait_for_operation(lab, operation_id), lab.world.persistent) == (OperationStatus.SUCCESS, {})


@pytest.mark.slow
@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
@pytest.mark.parametrize("has_owner", [True, False])
async def test_another_server_resumes_only_a_rebuild_without_an_owner(
    lab: SimulationLab, tmp_path: Path, has_owner: bool
) -> None:
    await crash_during_rebuild(lab)
    lab.remove_claim()
    if not has_owner:
        marker = lab.world.indices["rebuilt-8-index-0"].mappings["_meta"]["shardlift"]
        del marker["record"], marker["state_dir"]
    async with lab.use_state_dir(tmp_path) as elsewhere:
        await elsewhere.service.store.add_project(lab.cluster.project_id, "lab", lab.clock.now())
        await elsewhere.service.store.add_cluster(make_cluster(lab.cluster.project_id, 3, ("zone-a",), image=ES_8))
        await elsewhere.service.reindexing.resume_orphaned_rebuilds()
        await elsewhere.advance_jobs()
    assert ("index-0" in lab.world.indices, "rebuilt-8-index-0" in lab.world.indices) == (has_owner, True)


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_failed_rebuild_removes_write_block_when_cluster_recovers(lab: SimulationLab) -> None:
    def reject_request(when: str, _what: str, _where: str) -> None:
        if when == "before":
            raise EngineError("the cluster is read-only", status=403)

    operation_id = await crash_during_rebuild(lab)
    lab.fault = reject_request
    await lab.advance_jobs()
    assert "read-only" in (await lab.service.operations.show(operation_id)).error.message
    assert not lab.world.indices["index-0"].is_writable
    lab.fault = lambda _when, _what, _where: None
    await lab.advance_jobs()
    assert {name: index.is_writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}
    assert (await lab.service.operations.show(operation_id)).status is OperationStatus.FAILED


@pytest.mark.slow
@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_backup_restore_resumes_rebuild_only_for_write_blocked_index(lab: SimulationLab, wording) -> None:
    operation_id = await crash_during_rebuild(lab)
    async with lab.service.store.database.write() as connection:
        await connection.run_sync(pause_restored_tasks, lab.clock.now())
    await lab.advance_jobs()
    assert (await lab.service.operations.show(operation_id)).status is OperationStatus.FAILED
    assert "index-0" in lab.world.indices
    await lab.service.reindexing.resume_orphaned_rebuilds()
    await lab.advance_jobs()
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "index-1"}
    assert all(index.is_writable for index in lab.world.indices.values())
    assert (
        await wait_for_operation(lab, (await lab.service.reindexing.start(lab.cluster, ES_9)).id)
        is OperationStatus.SUCCESS
    )
    with pytest.raises(RefusedError) as refused:
        await lab.service.reindexing.start(lab.cluster, ES_9)
    assert refused.value.message == wording


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_aborted_rebuild_leaves_all_indices_writable(lab: SimulationLab, wording) -> None:
    backdate_indices(lab)
    operation = await lab.service.reindexing.start(lab.cluster, ES_9)
    async with lab.run_background_worker():
        while lab.world.indices["index-0"].is_writable:
            await lab.clock.sleep(0.1)
        ended = await lab.service.operations.abort(operation.id)
    assert str(ended.error) == wording
    assert {*lab.world.indices} == {"index-0", "index-1"}
    assert all(index.is_writable for index in lab.world.indices.values())


@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_rebuild_is_rejected_while_task_is_running(lab: SimulationLab) -> None:
    await lab.service.start_move(RestartRequest(lab.cluster.id))
    backdate_indices(lab)
    with pytest.raises(BusyError):
        await lab.service.reindexing.start(await lab.service.load_cluster(lab.cluster.id), ES_9)


@pytest.mark.lab(images=(ES_7, ES_8, ES_9), runs=ES_7)
async def test_rebuild_for_distant_version_requires_intermediate_upgrade(lab: SimulationLab, wording) -> None:
    with pytest.raises(RefusedError) as refused:
        await lab.service.reindexing.start(lab.cluster, ES_9)
    assert [refused.value.message, refused.value.remedy] == wording


@pytest.mark.parametrize(("status", "again"), [(403, False), (503, True), (None, True)])
async def test_scan_for_interrupted_rebuilds_retries_only_transient_errors(
    lab: SimulationLab, status: int | None, again: bool
) -> None:
    """A 403 is not retried, because an account that cannot read mappings cannot have started a rebuild.

    The roles that Shardlift prints lack that permission.
    """
    calls = []

    def raise_engine_error(cluster: object) -> None:
        calls.append(cluster)
        raise EngineError("no", status=status)

    lab.service.backend.open_engine = raise_engine_error  # type: ignore[assignment, method-assign]
    with suppress(TimeoutError):
        async with asyncio.timeout(3600):
            await lab.service.reindexing.resume_orphaned_rebuilds()
    assert calls
    assert (len(calls) > 1) is again


@pytest.mark.slow
@pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
async def test_failed_rebuild_names_indices_that_are_already_replaced(lab: SimulationLab) -> None:
    def reject_second_index(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "create_index") and "index-1" in where:
            raise EngineError("the engine refuses it", status=400)

    operation_id = await crash_during_rebuild(lab)
    lab.fault = reject_second_index
    await lab.advance_jobs()
    assert "with the old index deleted: index-0" in (await lab.service.operations.show(operation_id)).error.message
