"""Tests that state directories of earlier releases can be opened, and that their unfinished work completes.

`tools/make_old_home.py COMMIT` records the directories, and names each cluster after its state.
"""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardlift.admission.checks.comparison_history import add_failed_comparisons
from shardlift.backends.composite import open_home_service
from shardlift.background.loops import run_all_loops
from shardlift.config.settings import Settings
from shardlift.errors import NotFoundError
from shardlift.execution.claims import ClusterClaim
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_NAME,
    NewHost,
    Rebuild,
    SnapshotState,
    Strategy,
    Task,
    TaskKind,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    WaitKind,
)
from shardlift.model.changes import IndexResult
from shardlift.model.comparison import DataCoverage
from shardlift.model.defaults import ChangedDefault
from shardlift.model.requests import Intent
from shardlift.model.rule_options import RuleOptions
from shardlift.model.task import Mode
from shardlift.model.values.renaming import RenamePattern
from shardlift.model.wait import CANARY_INCIDENTS, CanaryProblem
from shardlift.service.home.profile import read_credentials
from shardlift.service.service import Service
from shardlift.store.encryption import Encryption
from shardlift.store.jobs import JobStore
from shardlift.store.pending_changes import PendingChanges
from shardlift.store.saved_indices import SavedIndexJournal
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.unfinished_restores import UnfinishedRestores
from shardlift.summary.state_loader import load_cluster_state
from tests.support.databases.old_state_dirs import STATE_DIR_ARCHIVES, move_to_test_database, unpack_state_dir

pytestmark = [pytest.mark.slow, pytest.mark.databases(commit="fe41c21f")]

STRATEGIES = ("auto", "in-place", "drain", "surge")
OS_2, OS_3 = "opensearch:2.19.4", "opensearch:3.4.0"
RUNNING, SUCCESS, FAILED = TaskStatus.RUNNING, TaskStatus.SUCCESS, TaskStatus.FAILED
DOCUMENTS = 3 * (2**30 // 3 // 1024)  # in the partially rebuilt index: 1 GiB in three shards
SCHEMAS = {
    "3e474f9c": "0017",
    "1f3a1b29": "0022",
    "46806acb": "0023",
    "d123409e": "0025",
    "3c2dd91d": "0025",
    "eb35e7c6": "0028",
    "7dba942f": "0030",
    "fe41c21f": "0036",
}
WITH_PATHS = tuple(SCHEMAS)
WITH_DEFAULT_SNAPSHOTS = ("fe41c21f",)
WITH_COMMANDS = ("7dba942f", *WITH_DEFAULT_SNAPSHOTS)
WITH_PENDING_CHANGES = ("eb35e7c6", *WITH_COMMANDS)
WITH_CLAIMS = ("3c2dd91d", *WITH_PENDING_CHANGES)
WITH_SAVED_INDEX = ("d123409e", *WITH_CLAIMS)
WITH_SNAPSHOTS = ("46806acb", *WITH_SAVED_INDEX)
WITH_RECOVERIES = ("1f3a1b29", *WITH_SNAPSHOTS)
PENDING = {
    "full-restart": ([RUNNING], None),
    "pending-snapshot": ([], (1, None, False, True)),
    "system-indices": ([RUNNING], (2, None, True, False)),
    "secret-commands": ([FAILED], (2, WaitKind.HOP_FAILED, False, False)),
}
UNDECIDED = {
    "pending-snapshot": ([RUNNING], None),
    "held-canary": ([FAILED], None),
    "pending-approval": ([RUNNING], None),
    "unfinished-restore": ([], None),
    "changed-window": ([SUCCESS], (2, None, False, False)),
}
REBUILD_WAITS = {"3e474f9c": WaitKind.OTHER, "fe41c21f": WaitKind.SNAPSHOT}
RECOVERIES = {"rollback-data": [SUCCESS], "failed-rollback": [SUCCESS, FAILED], "waiting-canary": [RUNNING]}
LONG_ON_POSTGRESQL = pytest.mark.long_cases("postgresql-*")


def resume_work_of(commits: tuple[str, ...]) -> pytest.MarkDecorator:
    """CI runs the unfinished work of the oldest and the newest release. That of the others is a long test."""
    ends = commits[0], commits[-1]
    cases = [pytest.param(commit, marks=() if commit in ends else pytest.mark.long) for commit in commits]
    return pytest.mark.parametrize("commit", cases)


@asynccontextmanager
async def open_recorded_state_dir(commit: str, state_dir: Path) -> AsyncIterator[Service]:
    unpack_state_dir(commit, state_dir)
    settings = Settings(home=state_dir, database_url=move_to_test_database(state_dir))
    async with open_home_service(settings, role="serve") as service:
        await service.leases.release_stale_leases("")  # all processes that used the directory were killed
        yield service
        assert (await service.audit.verify()).problem == ""


@asynccontextmanager
async def resume_clusters(service: Service, *names: str) -> AsyncIterator[None]:
    """Run the server's background work on the named clusters only.

    The others are removed, because nothing is listening at the adopted cluster's address.
    """
    for cluster in (await service.list_clusters()).items:
        if cluster.name not in names:
            await service.store.remove_cluster(cluster.id)
    try:
        async with run_all_loops(service), asyncio.timeout(240):
            yield
    except TimeoutError as error:  # the log omits waits and failed sub-steps
        for name in names:
            cluster = await service.load_cluster(name)
            for task in (await service.list_tasks(cluster.id)).items:
                error.add_note(f"{name}: {task.status} task, {task.fail_message or task.waiting_for}")
            with suppress(NotFoundError):
                error.add_note(f"{name}: its path waits for {(await _load_upgrade_path(service, name)).waiting_for}")
        raise


async def _assert_runs_image(service: Service, name: str, image: str) -> None:
    cluster = await service.load_cluster(name)
    assert [node.image_id for node in cluster.nodes] == [service.backend.get_image(image).id] * 3


async def _fetch_claims(service: Service, name: str) -> dict[str, str]:
    """Return the claims on the cluster. The prefix is the one that the recorded releases wrote."""
    async with service.backend.open_engine(await service.load_cluster(name)) as engine:
        settings = (await engine.fetch_settings()).persistent
    return {key: value for key, value in settings.items() if key.startswith("cluster.metadata.shardlift.")}


async def _list_task_statuses(service: Service, name: str) -> list[TaskStatus]:
    """Return the statuses of the cluster's tasks, oldest first."""
    return [task.status for task in reversed((await service.list_tasks((await service.load_cluster(name)).id)).items)]


async def _load_upgrade_path(service: Service, name: str) -> UpgradePath:
    return await service.upgrade_paths.load_latest(await service.load_cluster(name))


async def _wait_for_task_success(service: Service, name: str) -> None:
    (task,) = (await service.list_tasks((await service.load_cluster(name)).id)).items
    while task.status is RUNNING:
        task = await service.wait_for_task_change(task.id, task.revision, 60)
    assert task.status is SUCCESS, task.fail_message
    await _assert_runs_image(service, name, OS_3)
    assert await _fetch_claims(service, name) == {}


async def _wait_for_path_success(service: Service, name: str, image: str) -> UpgradePath:
    """Wait for the upgrade path to succeed, and assert that it ran one task per hop."""
    mark = None
    while (path := await _load_upgrade_path(service, name)).status is UpgradePathStatus.RUNNING:
        mark = await service.store.database.wait_for_change(mark, 1)
    assert path.status is UpgradePathStatus.SUCCESS
    assert await _list_task_statuses(service, name) == [SUCCESS] * len(path.hops)
    await _assert_runs_image(service, name, image)
    assert await _fetch_claims(service, name) == {}
    return path


async def _has_index(service: Service, name: str, index: str) -> bool:
    async with service.backend.open_engine(await service.load_cluster(name)) as engine:
        return await engine.indices.fetch_index(index) is not None


async def _fetch_index_states(service: Service, name: str) -> list[tuple[bool, int]]:
    """Return a sorted list with each index's write block status and document count."""
    async with service.backend.open_engine(await service.load_cluster(name)) as engine:
        bodies = [await engine.indices.fetch_index(index.name) for index in (await engine.observe()).indices]
        return sorted(
            [(body.is_write_blocked, await engine.indices.count(body.name)) for body in bodies if body is not None]
        )


@pytest.mark.parametrize("commit", STATE_DIR_ARCHIVES)
async def test_upgrades_from_earlier_release_are_resumed(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        credentials = read_credentials(fast_home / "credentials.toml")
        key = await service.keys.find(credentials.ak)
        assert key is not None
        assert key.sk == credentials.sk
        for name in STRATEGIES:
            assert str((await service.load_cluster(name)).strategy) == name.replace("-", "_")
            assert await _list_task_statuses(service, name) == [RUNNING], "the killed server left the task running"
        async with resume_clusters(service, *STRATEGIES):
            await asyncio.gather(*(_wait_for_task_success(service, name) for name in STRATEGIES))


@pytest.mark.sqlite
@pytest.mark.parametrize("commit", WITH_PATHS)
def test_recorded_state_directory_has_expected_schema_version(commit: str, fast_home: Path) -> None:
    unpack_state_dir(commit, fast_home)
    with closing(sqlite3.connect(fast_home / "shardlift.db")) as database:
        assert database.execute("SELECT version_num FROM alembic_version").fetchall() == [(SCHEMAS[commit],)]


@pytest.mark.parametrize("commit", WITH_PATHS)
async def test_all_recorded_clusters_tasks_and_paths_are_loaded(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        paths = await service.upgrade_paths.list_running()
        actual = {}
        for cluster in (await service.list_clusters()).items:
            path = paths.get(cluster.id)
            path_state = path and (len(path.hops), path.waits and path.waits.kind, path.reindex, path.snapshot)
            actual[cluster.name] = await _list_task_statuses(service, cluster.name), path_state
    expected = {
        **dict.fromkeys(STRATEGIES, ([RUNNING], None)),
        "second-hop": ([SUCCESS, RUNNING], (2, None, False, False)),
        "failed-hop": ([FAILED], (2, WaitKind.HOP_FAILED, False, False)),
        "blocked-hop": ([SUCCESS], (2, WaitKind.HOP_BLOCKED, False, False)),
        "group-1": ([RUNNING], (1, None, False, True)),
        "group-2": ([], (1, WaitKind.QUEUE, False, True)),
        "half-built": ([SUCCESS], None),
        "half-built-hop": ([SUCCESS], (2, REBUILD_WAITS.get(commit), True, False)),
        "spare-hosts": ([], None),
        **{name: (tasks, None) for name, tasks in RECOVERIES.items() if commit != "3e474f9c"},
        **({"unsafe-repository": ([SUCCESS, SUCCESS], None)} if commit in WITH_SNAPSHOTS else {}),
        **({"saved-index": ([], None)} if commit in WITH_SAVED_INDEX else {}),
        **{name: ([RUNNING], None) for name in ("dead-canary", "failed-comparison") if commit in WITH_CLAIMS},
        **({"unanswered-swap": ([SUCCESS], None)} if commit in WITH_PENDING_CHANGES else {}),
        **(PENDING if commit in WITH_COMMANDS else {}),
    }
    if commit in WITH_DEFAULT_SNAPSHOTS:  # every path takes snapshots
        expected = {name: (tasks, path and (*path[:3], True)) for name, (tasks, path) in (expected | UNDECIDED).items()}
    assert actual == expected


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_upgrade_path_interrupted_in_second_hop_completes(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "second-hop"):
        await _wait_for_path_success(service, "second-hop", OS_2)


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_upgrade_path_continues_after_failed_upgrade_is_retried(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "failed-hop"):
        await service.retry((await _load_upgrade_path(service, "failed-hop")).task_id or "")
        await _wait_for_path_success(service, "failed-hop", OS_2)


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_blocked_upgrade_path_continues_after_reindex_is_allowed(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "blocked-hop"):
        assert "index_compatible" in ((await _load_upgrade_path(service, "blocked-hop")).waiting_for or "")
        await service.upgrade_paths.allow_rebuilds(await service.load_cluster("blocked-hop"))
        await _wait_for_path_success(service, "blocked-hop", OS_3)


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_group_upgrade_resumes_in_order_with_original_options(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "group-1", "group-2"):
        first, second = [await _wait_for_path_success(service, name, OS_3) for name in ("group-1", "group-2")]
        assert first.ended_at is not None
        assert first.ended_at <= (await service.load_task(second.task_id or "")).created_at
        assert (await JobStore(service.store.database).get(second.id)).request.batch_size == 2
        for path in (first, second):
            snapshots = await service.snapshots.list(await service.load_cluster(path.cluster_id))
            assert (snapshots[0].observed.version, snapshots[0].observed.state) == ("2.19.4", SnapshotState.SUCCESS)


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_interrupted_index_rebuild_completes(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        _, old = await _fetch_index_states(service, "half-built")
        assert old == (True, DOCUMENTS)
        async with resume_clusters(service, "half-built"):
            jobs, cluster = JobStore(service.store.database), await service.load_cluster("half-built")
            while await _has_index(service, "half-built", "index-1") or await jobs.list_running(cluster.id):
                await service.clock.sleep(0.05)
        assert await _fetch_index_states(service, "half-built") == [(False, DOCUMENTS)]
        plan = await service.reindexing.plan(cluster, service.backend.get_image(OS_3))
        assert (plan.rebuilds, plan.findings) == ((), ())


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_PATHS)
async def test_upgrade_path_completes_interrupted_index_rebuild(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        _, old = await _fetch_index_states(service, "half-built-hop")
        assert old == (True, DOCUMENTS)
        async with resume_clusters(service, "half-built-hop"):
            await _wait_for_path_success(service, "half-built-hop", OS_3)
        assert await _fetch_index_states(service, "half-built-hop") == [(False, DOCUMENTS)]


@pytest.mark.parametrize("commit", WITH_PATHS)
async def test_recorded_spare_hosts_can_be_used_and_removed(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("spare-hosts")
        assert service.spare_hosts.get_host_zones(cluster) == {"spare-1.invalid": "z1", "spare-2.invalid": "z2"}
        host = NewHost("spare-1.invalid", cluster.get_node("data-0").address, "198.18.0.1")
        moved = service.backend.replace_node_address(cluster, "data-0", host.address, host)
        assert service.spare_hosts.get_host_zones(moved) == {"spare-2.invalid": "z2"}
        assert await service.spare_hosts.remove(cluster, "spare-2.invalid") == {"spare-1.invalid": "z1"}


async def _get_latest_task(service: Service, name: str) -> Task:
    return (await service.list_tasks((await service.load_cluster(name)).id)).items[0]


async def _assert_recovered(service: Service, name: str, tasks: list[TaskStatus]) -> None:
    """Wait until no task is running. The cluster must then be on its old version, with no leftover settings."""
    mark = None
    while RUNNING in (actual := await _list_task_statuses(service, name)):
        mark = await service.store.database.wait_for_change(mark, 1)
    assert actual == tasks, (await _get_latest_task(service, name)).fail_message
    await _assert_runs_image(service, name, OS_2)
    async with service.backend.open_engine(await service.load_cluster(name)) as engine:
        settings = (await engine.observe()).settings
    assert {*settings.persistent, *settings.transient}.isdisjoint({ALLOCATION_ENABLE, EXCLUDE_NAME})
    assert await _fetch_claims(service, name) == {}


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_RECOVERIES)
async def test_rollback_data_can_be_restored(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "rollback-data"):
        await service.rollbacks.rollback(await _get_latest_task(service, "rollback-data"))
        await _assert_recovered(service, "rollback-data", [SUCCESS, SUCCESS])


@pytest.mark.parametrize("commit", WITH_RECOVERIES)
async def test_rollback_data_can_be_finalized(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        assert (await service.load_cluster("rollback-data")).kept is not None
        await service.rollbacks.finalize(await _get_latest_task(service, "rollback-data"))
        assert (await service.load_cluster("rollback-data")).kept is None


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_RECOVERIES)
async def test_failed_rollback_succeeds_after_retry(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "failed-rollback"):
        await service.retry((await _get_latest_task(service, "failed-rollback")).id)
        await _assert_recovered(service, "failed-rollback", [SUCCESS, SUCCESS])


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_RECOVERIES)
async def test_waiting_canary_can_be_approved(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "waiting-canary"):
        await service.approve((await _get_latest_task(service, "waiting-canary")).id)
        await _wait_for_task_success(service, "waiting-canary")


@LONG_ON_POSTGRESQL
@resume_work_of(WITH_RECOVERIES)
async def test_waiting_canary_can_be_rejected(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "waiting-canary"):
        await service.reject((await _get_latest_task(service, "waiting-canary")).id)
        await _assert_recovered(service, "waiting-canary", [FAILED, SUCCESS])


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_rotated_repository_keeps_its_archive(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        listed = await service.snapshots.list(await service.load_cluster("unsafe-repository"))
    assert {snapshot.observed.name: bool(snapshot.archive) for snapshot in listed}["older"]


@pytest.mark.parametrize("commit", [commit for commit in WITH_SNAPSHOTS if commit not in WITH_DEFAULT_SNAPSHOTS])
async def test_repository_stays_unsafe_after_rollback_until_rotated(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unsafe-repository")
        await service.snapshots.create(cluster, "latest")
        listed = await service.snapshots.list(cluster)
        assert {snapshot.observed.name: snapshot.observed.unsafe for snapshot in listed} == {
            "older": False,
            "newer": True,
            "latest": True,
        }
        assert len(await service.snapshots.rotate(cluster)) == 1


@pytest.mark.parametrize("commit", WITH_SNAPSHOTS)
async def test_objects_saved_with_snapshot_can_be_decrypted(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unsafe-repository")
        started = await service.restores.start_restore(
            cluster, "older", renaming=RenamePattern.from_template("restored-*")
        )
        assert (len(started.plan.indices), started.report.warnings) == (1, ())


@pytest.mark.parametrize("commit", WITH_SAVED_INDEX)
async def test_repository_verification_is_loaded(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unsafe-repository")
        (result,) = (await SnapshotStore(service.store.database).load_verifications(cluster.id)).results.values()
    assert result.location
    assert not result.failure


@pytest.mark.parametrize("commit", WITH_SAVED_INDEX)
async def test_saved_system_index_can_be_decrypted(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster, encryption = await service.load_cluster("saved-index"), Encryption(service.settings.master_key_path)
        async with service.leases.hold(cluster.id) as lease:
            journal = SavedIndexJournal(service.store.database, lease, encryption, cluster.project_id, "cluster-uuid")
            (page,) = (await journal.load_state(".kibana_1")).pages
            (document,) = await journal.load_page(".kibana_1", page)
    assert (document.id, document.source) == ("config", '{"theme": "dark"}')


@pytest.mark.parametrize("commit", WITH_CLAIMS)
async def test_recorded_claims_belong_to_their_cluster_records(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        for name in (*STRATEGIES, "waiting-canary", "failed-comparison"):
            cluster = await service.load_cluster(name)
            claim = ClusterClaim(service.store, service.backend, service.settings, service.clock, cluster)
            assert await _fetch_claims(service, name) == {claim.key: claim.value}


@pytest.mark.parametrize("commit", WITH_CLAIMS)
async def test_upgrade_that_has_not_run_keeps_rule_options_and_removes_claim(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        task = await _get_latest_task(service, "failed-comparison")
        ignored = {"ignore_rules": ("known_faults",), "accepted_findings": ()} if commit != "3c2dd91d" else {}
        assert task.plan.rule_options == RuleOptions(backup_check=True, load_check=True, batch_size=2, **ignored)
        async with resume_clusters(service, "failed-comparison"):
            await _wait_for_task_success(service, "failed-comparison")


@pytest.mark.parametrize("commit", WITH_CLAIMS)
async def test_failed_comparison_is_loaded_and_repeated_as_finding(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("failed-comparison")
        (job,) = await service.comparisons.list_recent(cluster)
        intent = Intent(TaskKind.UPGRADING, Strategy.IN_PLACE)
        intent = await add_failed_comparisons(service.store, cluster, SimpleNamespace(inspects=True), intent)
        (warning,) = intent.failed_comparisons.values()
    assert job.comparison.file_notes == ("line 3 has an unused part",)
    outcome = job.comparison.outcome
    assert [(index.documents, index.total_documents) for index in outcome.copied] == [(200, 500)]
    assert outcome.coverage == DataCoverage(200, 500, 1, 1, complete=False, needs_snapshot=True)
    assert outcome.changed_defaults == (ChangedDefault("search.query.max_query_string_length", None, "32000"),)
    options = f"--queries queries.txt --fail-on application --on {cluster.nodes[0].name}"
    assert warning.commands == (f"shardlift compare failed-comparison --to 3.4.0 {options}",)


@pytest.mark.parametrize("commit", WITH_CLAIMS)
async def test_dead_canary_is_reported_and_can_be_rejected(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        task = await _get_latest_task(service, "dead-canary")
        assert (task.waits.canary_problem, task.waits.evidence[CANARY_INCIDENTS]) == (CanaryProblem.DOWN, 1)
        async with resume_clusters(service, "dead-canary"):
            await service.reject(task.id)
            await _assert_recovered(service, "dead-canary", [FAILED, SUCCESS])


@pytest.mark.parametrize("commit", WITH_PENDING_CHANGES)
async def test_rebuild_with_unanswered_swap_completes(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unanswered-swap")
        (change,) = (await PendingChanges(service.store.database, cluster.id).find("swap rebuilt-2-index-1")).values()
        assert change.result == IndexResult("index-1", exists=False)
        (_, documents), _ = await _fetch_index_states(service, "unanswered-swap")
        async with resume_clusters(service, "unanswered-swap"):
            while await JobStore(service.store.database).list_running(cluster.id):
                await service.clock.sleep(0.05)
        assert not await _has_index(service, "unanswered-swap", "index-1")
        assert await _fetch_index_states(service, "unanswered-swap") == [(False, documents)]


@pytest.mark.parametrize("commit", WITH_PENDING_CHANGES)
async def test_upgrade_periods_are_loaded(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        periods = (await service.load_cluster("second-hop")).upgrade_periods
    assert [(str(period.new), period.until is None) for period in periods] == [("1.3.20", False), ("2.19.4", True)]


@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_full_cluster_restart_that_has_not_run_completes(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        assert (await _get_latest_task(service, "full-restart")).mode is Mode.FULL_RESTART
        async with resume_clusters(service, "full-restart"):
            await _wait_for_task_success(service, "full-restart")


@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_pending_upgrade_takes_its_snapshot_and_completes(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "pending-snapshot"):
        if commit in WITH_DEFAULT_SNAPSHOTS:
            await _wait_for_task_success(service, "pending-snapshot")
        else:
            await _wait_for_path_success(service, "pending-snapshot", OS_3)
        snapshots = await service.snapshots.list(await service.load_cluster("pending-snapshot"))
    assert [(entry.observed.version, entry.observed.state) for entry in snapshots] == [("2.19.4", "SUCCESS")]


@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_system_index_rebuilds_are_loaded(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        jobs = JobStore(service.store.database)
        (rebuild,) = await jobs.list_running((await service.load_cluster("saved-index")).id)
        (path,) = await jobs.list_running((await service.load_cluster("system-indices")).id)
    assert rebuild.rebuilds == (Rebuild(".kibana_1", ".kibana_1", 1024, uuid="index-uuid"),)
    assert (path.request.reindex, path.request.system_indices) == (True, True)


@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_read_only_key_stays_read_only(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        key = await service.keys.find_by_token((fast_home / "read-only-token").read_text())
    assert key.viewer


@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_hook_and_host_command_keep_their_arguments(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("secret-commands")
        hook = await service.read_hook_command(cluster)
        command = await service.read_host_command(await _get_latest_task(service, "secret-commands"))
        (job,) = await JobStore(service.store.database).list_running(cluster.id)
        next_command = await service.host_commands.read(job.request.policy)
    assert hook == ("/bin/echo", "-u", "admin:hook-password", "{action}", "{node}")
    assert command[-1] == "ansible_become_password=command-password"
    assert next_command == command


@pytest.mark.sqlite
@pytest.mark.parametrize("commit", WITH_COMMANDS)
async def test_migration_leaves_no_arguments_in_the_database(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        path = service.settings.database_path
        stored = b"".join(file.read_bytes() for file in (path, Path(f"{path}-wal")) if file.exists())
    assert [word for word in (b"hook-password", b"command-password") if word in stored] == []


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_held_canary_can_be_rejected(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        held = (await service.load_cluster("held-canary")).held_canary
        async with resume_clusters(service, "held-canary"):
            await service.reject(held.task_id)
            await _assert_recovered(service, "held-canary", [FAILED, SUCCESS])


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_pending_approval_takes_effect_after_a_new_snapshot(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        assert (await _get_latest_task(service, "pending-approval")).approval_pending
        async with resume_clusters(service, "pending-approval"):
            await _wait_for_task_success(service, "pending-approval")
        snapshots = await service.snapshots.list(await service.load_cluster("pending-approval"))
    assert [entry.observed.version for entry in snapshots] == ["2.19.4"] * 2


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_unfinished_restore_can_be_completed(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unfinished-restore")
        unfinished = UnfinishedRestores(service.store.database, cluster.id, "older")
        assert await unfinished.load() == {"restored-index-1": "index-1"}
        await service.restores.start_restore(cluster, "older", indices="-*", renaming=RenamePattern.from_template(""))
        assert await unfinished.load() == {}
        assert not (await load_cluster_state(service, cluster)).restores.needs_operator


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_unfinished_restore_waits_for_an_operator_because_it_may_never_have_run(
    commit: str, fast_home: Path
) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service:
        cluster = await service.load_cluster("unfinished-restore")
        async with service.leases.hold(cluster.id):
            assert await UnfinishedRestores(service.store.database, cluster.id, "older").load()
        assert (await load_cluster_state(service, cluster)).restores.needs_operator


@pytest.mark.parametrize("commit", WITH_DEFAULT_SNAPSHOTS)
async def test_path_between_two_hops_finishes_in_the_changed_window(commit: str, fast_home: Path) -> None:
    async with open_recorded_state_dir(commit, fast_home) as service, resume_clusters(service, "changed-window"):
        path = await _wait_for_path_success(service, "changed-window", OS_2)
    assert [*map(str, path.policy.windows)] == ["daily 00:00-24:00 UTC"]
