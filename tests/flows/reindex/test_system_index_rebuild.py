"""Tests for jobs that rebuild system indices, with crashes, aborts and plugins that write during the gap."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

import pytest
from sqlalchemy import select

from shardlift.errors import BusyError, EngineError, RefusedError, UsageError
from shardlift.model import WRITE_BLOCK, IndexBody, Version
from shardlift.model.job import JobKind, JobStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.store import tables
from shardlift.store.database import fetch_rows
from shardlift.store.encryption import Encryption, parse_key_id
from shardlift.store.jobs import JobStore
from shardlift.store.keys import KeyStore
from shardlift.store.saved_indices import SavedIndexJournal
from tests.support.clusters.document_cluster import DocumentBackend, DocumentIndices, DocumentState
from tests.support.clusters.worlds import NEW, OLD, Crash, SimulationLab

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(backend_type=DocumentBackend, indices=0)

FIRST = make_sim_image("1.3.20")
OBJECTS = IndexBody(".kibana_1", {"index.default_pipeline": "own"}, {"dynamic": "strict"}, {".kibana": {}})
SECURITY = IndexBody(".opendistro_security")
SOURCES = {str(number): {"hash": f"secret {number}"} for number in range(5)}
DELETED = ("after", "delete_index")


@dataclass
class Site:
    lab: SimulationLab
    index: IndexBody
    job_id: str = ""

    @property
    def state(self) -> DocumentState:
        return self.lab.service.backend.state

    @property
    def indices(self) -> DocumentIndices:
        return self.lab.service.backend.open_engine(self.lab.cluster).indices

    @property
    def jobs(self) -> JobStore:
        return JobStore(self.lab.service.store.database)

    async def start(self) -> None:
        self.job_id = (await self.lab.service.reindexing.start(self.lab.cluster, NEW, system_indices=True)).id

    def inject(self, point: tuple[str, str], action: Callable[[], object]) -> None:
        def act_once(*current: str) -> None:
            if current == (*point, self.index.name):
                self.lab.fault = lambda *_: None
                action()

        self.lab.fault = act_once

    async def run(self) -> JobStatus:
        with suppress(Crash):
            await self.lab.advance_jobs()
        await self.lab.service.leases.release_stale_leases("test:")
        return (await self.jobs.get(self.job_id)).status

    async def crash_at(self, point: tuple[str, str]) -> None:
        await self.start()
        self.inject(point, crash)
        assert await self.run() is JobStatus.RUNNING

    async def list_saved(self) -> list[str]:
        return [row.encrypted for row in await fetch_rows(self.lab.service.store.database, select(tables.saved_index))]

    async def assert_complete(self, version: Version, sources: dict = SOURCES) -> None:
        name = self.index.name
        assert {key: json.loads(document.source) for key, document in self.state.documents[name].items()} == sources
        assert list(self.lab.world.indices) == [name]
        index = self.lab.world.indices[name]
        settings = {key: value for key, value in index.settings.items() if key != "index.creation_date"}
        assert (index.created_on, settings, index.aliases) == (version, self.index.settings, self.index.aliases)
        assert await self.list_saved() == []


def crash() -> None:
    raise Crash


async def create_site(lab: SimulationLab, index: IndexBody = OBJECTS, *, snapshot: bool = True) -> Site:
    site = Site(lab, index)
    await site.indices.add_index(index, SOURCES, FIRST.version)
    if snapshot:
        await lab.service.snapshots.create(lab.cluster, "before")
        await lab.clock.sleep(600)
    return site


@pytest.mark.parametrize("index", [OBJECTS, SECURITY, replace(OBJECTS, settings={WRITE_BLOCK: "true"})])
async def test_system_index_rebuild_loses_no_data_after_crash_at_any_point(
    lab: SimulationLab, index: IndexBody
) -> None:
    site, visited = await create_site(lab, index), set()

    def crash_once(*point: str) -> None:
        point = tuple(part.partition("-token-")[0] for part in point)  # each token has a new name
        if point not in visited:
            visited.add(point)
            raise Crash

    await site.start()
    lab.fault = crash_once
    statuses = [await site.run() for _ in range(40)]
    assert statuses[-1] is JobStatus.SUCCESS
    assert (*DELETED, index.name) in visited
    assert {where for _, operation, where in visited if operation == "create_documents"} == {index.name}
    assert bool(site.state.reloads) == (index is SECURITY)
    await site.assert_complete(OLD.version)


@pytest.mark.parametrize(
    ("point", "version"),
    [
        (("after", "block_writes"), FIRST.version),
        (("before", "delete_index"), FIRST.version),
        (DELETED, OLD.version),
        (("after", "create_documents"), OLD.version),
    ],
)
async def test_aborted_system_index_rebuild_keeps_all_documents(
    lab: SimulationLab, point: tuple[str, str], version: Version
) -> None:
    site = await create_site(lab)
    await site.crash_at(point)
    await site.jobs.abort(site.job_id, lab.clock.now())
    assert await site.run() is JobStatus.ABORTED
    await site.assert_complete(version)


async def test_aborting_running_rebuild_recreates_deleted_system_index(lab: SimulationLab) -> None:
    site, deleted = await create_site(lab), asyncio.Event()
    await site.start()
    site.inject(DELETED, deleted.set)
    running = asyncio.create_task(site.run())
    await deleted.wait()
    await site.jobs.abort(site.job_id, lab.clock.now())
    assert await running is JobStatus.ABORTED
    await site.assert_complete(OLD.version)


@pytest.mark.parametrize("is_aborted", [False, True])
async def test_delete_request_that_arrives_after_the_job_has_ended_fails(lab: SimulationLab, is_aborted: bool) -> None:
    site = await create_site(lab)
    await site.crash_at(("before", "delete_index"))
    (token,) = lab.world.indices.keys() - {OBJECTS.name}
    if is_aborted:
        await site.jobs.abort(site.job_id, lab.clock.now())
    await site.run()
    with pytest.raises(EngineError):
        await site.indices.delete_with_token(OBJECTS.name, token)
    await site.assert_complete(FIRST.version if is_aborted else OLD.version)


async def test_index_is_not_deleted_after_a_write_that_its_saved_documents_lack(lab: SimulationLab) -> None:
    def write_when_token_is_created(_when: str, _what: str, where: str) -> None:
        lab.world.ailments.updates[OBJECTS.name] += "-token-" in where

    site = await create_site(lab)
    await site.start()
    lab.fault = write_when_token_is_created
    assert await site.run() is JobStatus.FAILED
    await site.assert_complete(FIRST.version)


async def test_aborted_rebuild_waits_for_delayed_index_deletion_of_earlier_release(lab: SimulationLab) -> None:
    site = await create_site(lab)
    await site.crash_at(("before", "delete_index"))
    service = lab.service
    async with service.leases.hold(lab.cluster.id) as lease:
        encryption = Encryption(service.settings.master_key_path)
        journal = SavedIndexJournal(service.store.database, lease, encryption, lab.cluster.project_id, "simulated")
        saved = await journal.load_state(OBJECTS.name)
        lab.world.delete_index(saved.token)
        await journal.save_state(replace(saved, token=None))
    await site.jobs.abort(site.job_id, lab.clock.now())
    asyncio.get_running_loop().call_later(20, lab.world.delete_index, OBJECTS.name)
    assert await site.run() is JobStatus.ABORTED
    await site.assert_complete(OLD.version)


@pytest.mark.parametrize(
    ("point", "error"),
    [
        (DELETED, EngineError("dropped the connection")),
        (("before", "delete_index"), EngineError("refused", status=400, types={"snapshot_in_progress_exception"})),
        (("before", "create_documents"), EngineError("unavailable_shards_exception", status=503)),
    ],
)
async def test_system_index_rebuild_retries_transient_errors(
    lab: SimulationLab, point: tuple[str, str], error: EngineError
) -> None:
    def fail() -> None:
        raise error

    site = await create_site(lab)
    await site.start()
    site.inject(point, fail)
    assert await site.run() is JobStatus.SUCCESS
    await site.assert_complete(OLD.version)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("index", "name", "key", "is_kept", "status"),
    [
        (OBJECTS, OBJECTS.name, "new", True, JobStatus.SUCCESS),
        (OBJECTS, ".kibana", "new", True, JobStatus.SUCCESS),
        (OBJECTS, OBJECTS.name, "1", False, JobStatus.FAILED),
        (SECURITY, SECURITY.name, "defaults", False, JobStatus.SUCCESS),
    ],
)
async def test_system_index_recreated_by_plugin_during_rebuild_is_replaced(
    lab: SimulationLab, index: IndexBody, name: str, key: str, *, is_kept: bool, status: JobStatus
) -> None:
    site, written = await create_site(lab, index), {key: {"by": "plugin"}}
    await site.crash_at(DELETED)
    await site.indices.add_index(IndexBody(name), written)
    site.inject(("before", "create_index"), crash)
    await site.run()
    assert await site.run() is status
    await site.assert_complete(OLD.version, SOURCES | (written if is_kept else {}))


@pytest.mark.parametrize("point", [("before", "delete_index"), ("after", "put_index_settings")])
async def test_resumed_rebuild_does_not_restore_document_deleted_after_crash(
    lab: SimulationLab, point: tuple[str, str]
) -> None:
    site = await create_site(lab)
    await site.crash_at(point)
    await site.indices.put_settings(OBJECTS.name, {WRITE_BLOCK: None})
    del site.state.documents[OBJECTS.name]["1"]
    assert await site.run() is JobStatus.SUCCESS
    await site.assert_complete(OLD.version, {key: source for key, source in SOURCES.items() if key != "1"})


async def test_index_with_hidden_documents_is_not_deleted(lab: SimulationLab) -> None:
    site = await create_site(lab)
    site.state.hidden = {"3"}
    await site.start()
    assert await site.run() is JobStatus.FAILED
    await site.assert_complete(FIRST.version)


async def test_rebuild_rechecks_requirements_before_deleting_system_index(lab: SimulationLab) -> None:
    site = await create_site(lab)
    await site.start()
    await lab.service.backend.open_engine(lab.cluster).put_setting(
        "persistent", "cluster.routing.allocation.enable", "primaries"
    )
    assert await site.run() is JobStatus.FAILED
    await site.assert_complete(FIRST.version)


@pytest.mark.slow
@pytest.mark.parametrize("restores_snapshot", [False, True])
async def test_rebuild_keeps_saved_copy_of_document_that_engine_rejects(
    lab: SimulationLab, *, restores_snapshot: bool
) -> None:
    site = await create_site(lab)
    site.state.invalid = {"3"}
    await site.start()
    assert await site.run() is JobStatus.RUNNING
    assert "secret" not in str((await site.jobs.get(site.job_id)).error)
    site.state.invalid = set()
    if restores_snapshot:
        await site.indices.delete(OBJECTS.name)
        await site.indices.add_index(OBJECTS, SOURCES, FIRST.version)
    assert await site.run() is JobStatus.FAILED
    await site.assert_complete(FIRST.version if restores_snapshot else OLD.version)


@pytest.mark.slow
@pytest.mark.databases
async def test_interrupted_rebuild_blocks_other_work_and_survives_key_rotation(lab: SimulationLab) -> None:
    site = await create_site(lab)
    await site.crash_at(DELETED)
    with pytest.raises(BusyError):
        await lab.submit_upgrade()
    with pytest.raises(RefusedError) as refusal:
        await lab.service.reindexing.plan(lab.cluster, NEW)
    assert "--system-indices" in refusal.value.remedy
    interrupted_job_id = site.job_id

    encryption = Encryption(lab.service.settings.master_key_path)
    _, new_key = encryption.begin_rotation()
    await KeyStore(lab.service.store.database, encryption).reencrypt()
    encryption.end_rotation()
    assert set(map(parse_key_id, await site.list_saved())) == {new_key}
    await site.start()
    assert (site.job_id, await site.run()) == (interrupted_job_id, JobStatus.SUCCESS)
    await site.assert_complete(OLD.version)


async def test_rebuild_resumes_even_if_another_outdated_index_appears(lab: SimulationLab) -> None:
    site = await create_site(lab)
    await site.crash_at(DELETED)
    await site.indices.add_index(IndexBody("books"), SOURCES, FIRST.version)
    plan = await lab.service.reindexing.plan(lab.cluster, NEW, system_indices=True)
    assert [finding.subject for finding in plan.findings] == ["books"]
    await site.start()
    assert await site.run() is JobStatus.SUCCESS


async def test_rebuild_plan_suggests_system_indices_option_if_omitted(lab: SimulationLab) -> None:
    await create_site(lab, SECURITY)
    plan = await lab.service.reindexing.plan(lab.cluster, NEW)
    assert (plan.rebuilds, ["--system-indices" in finding.remedy for finding in plan.findings]) == ((), [True])
    with pytest.raises(UsageError) as error:
        await lab.submit_upgrade(system_indices=True)
    assert error.value.field == "system_indices"


@pytest.mark.slow
@pytest.mark.lab(backend_type=DocumentBackend, indices=0, images=(FIRST, OLD, NEW), runs=FIRST)
async def test_upgrade_path_waits_for_snapshot_and_rebuilds_between_hops(lab: SimulationLab) -> None:
    site = await create_site(lab, SECURITY, snapshot=False)
    request = UpgradeRequest(lab.cluster.id, NEW.id, reindex=True, system_indices=True, snapshot=False)
    await lab.service.upgrades.start(request)
    await lab.run_tasks()
    await lab.clock.sleep(600)
    await lab.advance_jobs()
    (job,) = await site.jobs.list_active(JobKind.UPGRADE)
    assert job.waits.evidence["commands"] == [f"shardlift snapshot create {lab.cluster.name}"]
    await lab.service.snapshots.create(await lab.service.load_cluster(lab.cluster.id), "before")
    await lab.clock.sleep(600)
    await lab.advance_jobs()
    await lab.run_tasks()
    assert lab.get_versions() == {str(NEW.version)}
    await site.assert_complete(OLD.version)
