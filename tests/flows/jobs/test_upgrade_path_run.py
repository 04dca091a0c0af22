"""Tests that an upgrade path runs one hop at a time, and waits for the operator only when necessary.

`tests/unit/store/test_journal.py` checks that no hop starts twice.
"""

from collections.abc import Awaitable, Callable
from datetime import timedelta

import pytest

from shardlift.errors import BusyError, EngineError, NotFoundError, RefusedError
from shardlift.model import (
    Cluster,
    EngineKind,
    Policy,
    Severity,
    Strategy,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    Version,
    WaitAction,
    WaitKind,
)
from shardlift.model.job import JobKind
from shardlift.model.requests import Control, RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.reindexing import count_documents
from shardlift.store.database import StoreError
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, SimulationLab
from trials.path_controls import control_path

VIRTUAL_TIME = True

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
ES_68, ES_710 = make_sim_image("6.8.23", ES), make_sim_image("7.10.2", ES)
OS_1, OS_2, OS_3 = (make_sim_image(version) for version in ("1.3.20", "2.19.4", "3.4.0"))
ALL = (ES_68, ES_710, OS_1, OS_2, OS_3)
ALL_HOPS = (ES_710.reference, OS_1.reference, OS_2.reference)
pytestmark = pytest.mark.lab(images=ALL, runs=ES_68)


def make_upgrade_request(lab: SimulationLab, **more: object) -> UpgradeRequest:
    fields = {"cluster_id": lab.cluster.id, "image": OS_3.reference, "strategy": Strategy.IN_PLACE, **more}
    return UpgradeRequest(**fields)  # type: ignore[arg-type]


async def start_upgrade_path(lab: SimulationLab, via: tuple[str, ...] = (), **more: object) -> UpgradePath:
    await lab.service.upgrades.start(make_upgrade_request(lab, via=via, **more), kind=UpgradeKind.PATH)
    return await lab.service.upgrade_paths.load_latest(lab.cluster)


async def load_cluster(lab: SimulationLab) -> Cluster:
    return await lab.service.load_cluster(lab.cluster.id)


async def load_latest_path(lab: SimulationLab) -> UpgradePath:
    return await lab.service.upgrade_paths.load_latest(await load_cluster(lab))


async def fake_task_success(lab: SimulationLab) -> None:
    """Mark the running task as successful and all nodes as upgraded, without running it.

    Most tests only check what happens between two tasks.
    """
    for task in await lab.service.store.list_running_tasks(lab.cluster.id):
        image, lease = lab.service.backend.get_image(task.image_id), await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        journal = Journal(lab.service.store.database, lease)
        for node in lab.world.nodes.values():
            node.image_id, node.engine, node.version = image.id, image.engine, image.version
            await journal.record_node_image(lab.cluster.get_node(node.name).id, image.id, None)
        now_runs = (image.id, str(image.engine), str(image.version))
        await journal.end_task(task.id, TaskStatus.SUCCESS, None, lab.clock.now(), cluster_image=now_runs)
        await lab.service.leases.release(lease)


async def run_until_idle(
    lab: SimulationLab, work: Callable[[SimulationLab], Awaitable[object]] = fake_task_success
) -> UpgradePath:
    """Finish tasks and advance the upgrade path until it ends or stops changing."""
    while True:
        before = await load_latest_path(lab)
        await work(lab)
        await lab.advance_jobs()
        after = await load_latest_path(lab)
        if after == before or after.status is not UpgradePathStatus.RUNNING:
            return after


def rebuild_indices(lab: SimulationLab) -> None:
    """Simulate an operator rebuilding all indices on the current version."""
    node = next(iter(lab.world.nodes.values()))
    for index in lab.world.indices.values():
        index.created_by, index.created_on = node.engine, node.version


async def list_task_images(lab: SimulationLab) -> list[str]:
    """Return the images of the cluster's tasks, oldest first."""
    page = await lab.service.list_tasks(lab.cluster.id)
    return [lab.service.backend.get_image(task.image_id).reference for task in reversed(page.items)]


async def test_check_describes_each_upgrade_in_path_without_starting_any(lab: SimulationLab, wording) -> None:
    report = await lab.service.upgrades.check(make_upgrade_request(lab, via=ALL_HOPS))
    assert [(hop.hop.source, hop.hop.image.reference) for hop in report.hops] == [
        ("elasticsearch:6.8.23", "elasticsearch:7.10.2"),
        ("elasticsearch:7.10.2", "opensearch:1.3.20"),
        ("opensearch:1.3.20", "opensearch:2.19.4"),
        ("opensearch:2.19.4", "opensearch:3.4.0"),
    ]
    assert [hop.hop.rebuild for hop in report.hops] == [(), (), ("index-0", "index-1"), ("index-0", "index-1")]
    assert not report.blocking
    for hop in report.hops:
        assert hop.check.plan is not None
        assert len(hop.check.plan.nodes) == 3
        assert {node.from_version for node in hop.check.plan.nodes} == {str(hop.hop.version)}
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 0
    with pytest.raises(NotFoundError) as raised:
        await load_latest_path(lab)
    assert raised.value.message == wording


@pytest.mark.slow
@pytest.mark.lab(images=ALL, runs=ES_68, nodes=2)
async def test_full_restart_hop_waits_until_previous_hop_is_finalized(lab: SimulationLab) -> None:
    await start_upgrade_path(lab, ALL_HOPS[:1], image=OS_1.reference, policy=Policy(downtime=True))
    waits = await run_until_idle(lab, SimulationLab.run_tasks)
    assert (waits.begun, f"task finalize {lab.cluster.name}" in str(waits.waiting_for)) == (1, True)
    await lab.service.rollbacks.finalize(await lab.service.load_task(str(waits.task_id)))
    await lab.advance_jobs()
    second = await lab.service.load_task(str((await load_latest_path(lab)).task_id))
    assert (second.image_id, second.plan.keeps) == (OS_1.id, ES_710.id)


async def test_impossible_later_hop_blocks_whole_upgrade_path(lab: SimulationLab, wording) -> None:
    driver = lab.service.backend.get_driver("sim")

    async def report_missing_java(image: object) -> str | None:
        return "opensearch:3.4.0 requires Java 21 to 25; found: none" if image == OS_3 else None

    driver.find_java_problem = report_missing_java  # type: ignore[method-assign]
    lab.service.backend.get_driver = lambda _name: driver  # type: ignore[method-assign]
    with pytest.raises(RefusedError) as refused:
        await start_upgrade_path(lab)
    assert refused.value.message == wording
    assert {finding.rule for finding in refused.value.findings} == {"java_available"}
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 0


async def test_finding_is_reported_only_for_first_affected_hop(lab: SimulationLab) -> None:
    lab.world.persistent["discovery.zen.publish_timeout"] = "31s"
    report = await lab.service.upgrades.check(make_upgrade_request(lab))
    warned = [
        [finding.evidence for finding in hop.check.findings if finding.rule == "no_archived_settings"]
        for hop in report.hops
    ]
    assert warned[1] == ["discovery.zen.publish_timeout=31s"]
    assert warned[2] == []
    assert all(finding.severity is Severity.WARN for hop in report.hops for finding in hop.check.findings)


@pytest.mark.slow
async def test_upgrade_path_waits_for_operator_to_rebuild_indices(lab: SimulationLab, wording) -> None:
    started = await start_upgrade_path(lab, ALL_HOPS)
    assert (started.status, started.begun, len(started.hops)) == (UpgradePathStatus.RUNNING, 1, 4)
    for hop, (engine, version) in ((2, (OS, "1.3.20")), (3, (OS, "2.19.4"))):
        waits = await run_until_idle(lab)
        assert waits.begun == hop
        assert waits.waiting_for is not None
        assert waits.waiting_for == wording
        assert "index_compatible" in waits.waiting_for
        assert f"`shardlift reindex {lab.cluster.name} --for" in waits.waiting_for
        assert waits.waiting_for.count("index_compatible") == 1, "the reason has only the first finding"
        assert f"`shardlift check {lab.cluster.name} --to" in waits.waiting_for
        assert waits.look_at is not None
        assert (waits.waits.kind, waits.waits.until) == (WaitKind.HOP_BLOCKED, waits.look_at)
        assert {finding["rule"] for finding in waits.waits.evidence["findings"]} == {"index_compatible"}
        assert {(node.engine, node.version) for node in lab.world.nodes.values()} == {(engine, Version.parse(version))}
        rebuild_indices(lab)
        assert (await run_until_idle(lab)).begun == hop, "the next check is delayed"
        await control_path(lab.service, Control.RESUME, await load_cluster(lab))
    done = await run_until_idle(lab)
    assert (done.status, done.waiting_for) == (UpgradePathStatus.SUCCESS, None)
    assert done.ended_at is not None
    assert await list_task_images(lab) == [*ALL_HOPS, OS_3.reference]
    cluster = await load_cluster(lab)
    assert (cluster.engine, cluster.version) == (OS, OS_3.version)


@pytest.mark.slow
async def test_upgrade_path_rebuilds_indices_between_hops_if_allowed(lab: SimulationLab, wording) -> None:
    before = {name: count_documents(lab.world, name) for name in ("index-0", "index-1")}
    started = await start_upgrade_path(lab, ALL_HOPS, reindex=True)
    assert started.reindex
    await fake_task_success(lab)
    waits: set[str] = set()
    async with lab.run_background_worker():
        while (path := await load_latest_path(lab)).status is UpgradePathStatus.RUNNING:
            if path.waits is not None:
                assert path.waits.kind in {WaitKind.OTHER, WaitKind.SNAPSHOT}, path.waiting_for
            if path.waits is not None and path.waits.kind is WaitKind.OTHER:
                waits.add(path.waiting_for.partition(": ")[0])  # without the current stage
            await lab.clock.sleep(1)
    assert path.status is UpgradePathStatus.SUCCESS
    assert all(any(image.reference in reason for reason in waits) for image in (OS_2, OS_3))
    assert sorted(waits) == wording
    assert await list_task_images(lab) == [*ALL_HOPS, OS_3.reference]
    assert {*lab.world.indices} == {"rebuilt-2-index-0", "rebuilt-2-index-1"}
    assert {name: count_documents(lab.world, f"rebuilt-2-{name}") for name in before} == before
    assert lab.world.indices["rebuilt-2-index-0"].aliases == {"index-0": {}}
    assert lab.world.count_lost_writes() == {}


async def start_path_needing_reindex(lab: SimulationLab) -> None:
    """Start an upgrade path and finish its first hop, so that the next hop requires an index rebuild."""
    await start_upgrade_path(lab, image=OS_2.reference, reindex=True)
    await fake_task_success(lab)


@pytest.mark.slow
async def test_path_reports_error_that_prevents_planning_of_rebuilds(lab: SimulationLab) -> None:
    def refuse(_when: str, what: str, _where: str) -> None:
        if what == "read_index":
            raise EngineError("access is reserved", status=400)

    await start_path_needing_reindex(lab)
    lab.interceptor.read_fault = refuse
    assert "access is reserved" in (await run_until_done_or_blocked(lab)).waiting_for


@pytest.mark.slow
async def test_database_error_during_rebuild_does_not_block_path(lab: SimulationLab) -> None:
    errors = [StoreError("the database is locked")]

    def fail_once(_when: str, _what: str, where: str) -> None:
        if where == "index-0" and errors:
            raise errors.pop()

    await start_path_needing_reindex(lab)
    lab.fault = fail_once
    async with lab.run_background_worker():
        while (path := await load_latest_path(lab)).status is UpgradePathStatus.RUNNING:
            assert path.waits is None or path.waits.kind is not WaitKind.HOP_BLOCKED, path.waiting_for
            await lab.clock.sleep(1)
    assert (path.status, errors) == (UpgradePathStatus.SUCCESS, [])


def assert_indices_unchanged(lab: SimulationLab) -> None:
    assert {name: index.is_writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}


@pytest.mark.slow
async def test_aborting_upgrade_path_stops_index_rebuild(lab: SimulationLab) -> None:
    await start_path_needing_reindex(lab)
    async with lab.run_background_worker():
        while lab.world.indices["index-0"].is_writable:
            await lab.clock.sleep(0.1)
        assert (
            await control_path(lab.service, Control.ABORT, await load_cluster(lab))
        ).status is UpgradePathStatus.ABORTED
        await lab.clock.sleep(600)
    assert_indices_unchanged(lab)


@pytest.mark.parametrize("aborted", [False, True])
async def test_index_rebuild_is_completed_or_undone_after_crash(lab: SimulationLab, aborted: bool) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "block_writes"):
            raise Crash

    await start_path_needing_reindex(lab)
    lab.fault = crash
    with pytest.raises(Crash):
        await lab.advance_jobs()
    assert not lab.world.indices["index-0"].is_writable
    lab.fault = lambda _when, _what, _where: None
    if aborted:
        await control_path(lab.service, Control.ABORT, await load_cluster(lab))
        await lab.service.create_runner(kinds=()).finish_pending_work()
        assert_indices_unchanged(lab)
    else:
        await lab.advance_jobs()
        assert ({*lab.world.indices}, (await load_latest_path(lab)).begun) == (
            {"rebuilt-1-index-0", "rebuilt-1-index-1"},
            2,
        )


async def test_runner_continues_upgrade_path_only_if_it_handles_upgrade_jobs(lab: SimulationLab) -> None:
    """Without a server, `task watch` and `reindex` must not start the next hop."""
    await start_upgrade_path(lab, (ES_710.reference,), image=OS_1.reference)
    await fake_task_success(lab)
    for kinds, started in (((), 1), ([JobKind.REINDEX], 1), ([JobKind.UPGRADE], 2)):
        await lab.service.create_runner(kinds).finish_pending_work()
        assert (await load_latest_path(lab)).begun == started


@pytest.mark.slow
async def test_operator_can_rebuild_indices_while_upgrade_path_waits(lab: SimulationLab) -> None:
    await start_upgrade_path(lab, image=OS_2.reference)
    assert (await run_until_idle(lab)).waits.kind is WaitKind.HOP_BLOCKED
    await lab.service.reindexing.start(await load_cluster(lab), OS_2)
    await control_path(lab.service, Control.RESUME, await load_cluster(lab))
    assert (await run_until_idle(lab)).status is UpgradePathStatus.SUCCESS


@pytest.mark.slow
async def test_upgrade_path_waits_for_operator_after_failed_rebuild(lab: SimulationLab) -> None:
    def fail_index_creation(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "create_index"):
            raise EngineError("the engine refuses it", status=400)

    lab.fault = fail_index_creation
    await start_path_needing_reindex(lab)
    path = await run_until_idle(lab)
    assert path.waits.kind is WaitKind.HOP_BLOCKED
    assert "the engine refuses it" in path.waiting_for
    assert path.look_at - lab.clock.now() > timedelta(minutes=50)
    lab.fault = lambda _when, _what, _where: None
    await control_path(lab.service, Control.RESUME, await load_cluster(lab))
    assert (await run_until_idle(lab)).status is UpgradePathStatus.SUCCESS


@pytest.mark.slow
async def test_blocked_upgrade_path_resumes_automatically(lab: SimulationLab) -> None:
    await start_upgrade_path(lab)
    waits = await run_until_idle(lab)
    assert waits.look_at is not None
    assert waits.look_at - lab.clock.now() <= timedelta(seconds=30)
    rebuild_indices(lab)
    await lab.clock.sleep(31)
    assert (await run_until_idle(lab)).begun == 2


@pytest.mark.slow
@pytest.mark.parametrize("reindex", [False, True])
async def test_upgrade_path_on_busy_cluster_requires_operator_only_after_timeout(
    lab: SimulationLab, reindex: bool, wording
) -> None:
    await start_upgrade_path(lab, ALL_HOPS, reindex=reindex)
    if reindex:  # the third hop also requires an index rebuild
        await fake_task_success(lab)
        await lab.advance_jobs()
    lab.world.put_cluster_setting("persistent", "indices.recovery.max_bytes_per_sec", "1kb")
    lab.world.put_index_setting("index-0", "index.number_of_replicas", "2")
    busy = await run_until_idle(lab)
    assert (busy.begun, busy.waits.kind) == (1 + reindex, WaitKind.OTHER), busy.waiting_for
    assert busy.waiting_for == wording
    for pause_s in (lab.service.settings.safety_timeout_s, 31):
        await lab.clock.sleep(pause_s)
        assert (await run_until_idle(lab)).waits.kind is WaitKind.HOP_BLOCKED
    lab.world.put_cluster_setting("persistent", "indices.recovery.max_bytes_per_sec", None)
    await lab.clock.sleep(31)
    assert (await run_until_idle(lab)).begun > busy.begun


async def test_aborting_current_task_aborts_upgrade_path(lab: SimulationLab) -> None:
    started = await start_upgrade_path(lab)
    assert started.task_id is not None
    await lab.service.abort(started.task_id)
    ended = await run_until_idle(lab)
    assert (ended.status, ended.begun) == (UpgradePathStatus.ABORTED, 1)
    with pytest.raises(RefusedError) as raised:
        await control_path(lab.service, Control.RESUME, await load_cluster(lab))
    assert UpgradePathStatus.ABORTED in raised.value.message


async def test_aborting_upgrade_path_aborts_its_task(lab: SimulationLab) -> None:
    started = await start_upgrade_path(lab)
    assert started.task_id is not None
    assert (await control_path(lab.service, Control.ABORT, await load_cluster(lab))).status is UpgradePathStatus.ABORTED
    await lab.run_tasks()
    task = await lab.service.load_task(started.task_id)
    assert (task.status, task.aborting) == (TaskStatus.FAILED, True)
    await lab.advance_jobs()
    assert (await load_latest_path(lab)).begun == 1


async def test_waiting_upgrade_path_allows_restarts_but_not_upgrades(lab: SimulationLab, wording) -> None:
    await start_upgrade_path(lab)
    await run_until_idle(lab)
    with pytest.raises(BusyError) as raised:
        await lab.service.upgrade(make_upgrade_request(lab, image=OS_2.reference))
    assert raised.value.message == wording
    with pytest.raises(BusyError) as raised_again:
        await start_upgrade_path(lab)
    assert raised_again.value.message == raised.value.message
    assert (await lab.service.start_move(RestartRequest(lab.cluster.id))).status is TaskStatus.RUNNING


@pytest.mark.slow
async def test_failed_hop_blocks_upgrade_path_until_retry(lab: SimulationLab, wording) -> None:
    started = await start_upgrade_path(lab)
    assert started.task_id is not None
    lab.world.nodes[lab.cluster.nodes[2].name].starts = False
    stopped = await run_until_idle(lab, SimulationLab.run_tasks)
    assert (stopped.status, stopped.begun) == (UpgradePathStatus.RUNNING, 1)
    assert stopped.waiting_for is not None
    assert stopped.waiting_for == wording
    assert f"task retry {started.task_id}" in stopped.waiting_for
    assert (stopped.waits.kind, stopped.waits.actions) == (
        WaitKind.HOP_FAILED,
        (WaitAction.RETRY, WaitAction.ABORT),
    )
    assert stopped.look_at is None, "a retry resumes the path immediately"
    lab.world.repair()
    await lab.service.retry(started.task_id)
    assert (await load_latest_path(lab)).waiting_for is None
    assert (await run_until_idle(lab)).begun == 1
    assert (await load_latest_path(lab)).waiting_for == wording, "the second hop is now waiting"


@pytest.mark.slow
async def test_request_options_apply_to_every_hop(lab: SimulationLab) -> None:
    """Both hops run their tasks on the simulated nodes, instead of being marked as successful."""
    await start_upgrade_path(lab, (ES_710.reference,), image=OS_1.reference, policy=Policy(canary=True))
    for _ in range(2):
        task = (await lab.service.list_tasks(lab.cluster.id)).items[0]
        assert (task.policy.canary, task.strategy) == (True, Strategy.IN_PLACE)
        await lab.service.approve(task.id)
        await lab.run_tasks()
        await lab.advance_jobs()
    assert (await load_latest_path(lab)).status is UpgradePathStatus.SUCCESS
    assert {(node.engine, node.version) for node in lab.world.nodes.values()} == {(OS, OS_1.version)}


@pytest.mark.slow
@pytest.mark.lab(images=ALL, runs=OS_1, nodes=1, replicas=0)
async def test_full_cluster_restarts_get_the_same_snapshots(lab: SimulationLab) -> None:
    await start_upgrade_path(lab, reindex=True, policy=Policy(downtime=True))
    path = await run_until_done_or_blocked(lab, SimulationLab.run_tasks)
    await lab.service.rollbacks.finalize(await lab.service.load_task(path.task_id))
    await lab.clock.sleep(60)
    assert (await run_until_done_or_blocked(lab, SimulationLab.run_tasks)).status is UpgradePathStatus.SUCCESS
    assert len(lab.world.snapshots) == 3


@pytest.mark.slow
@pytest.mark.lab(images=ALL, runs=OS_1)
async def test_backup_check_is_met_by_the_snapshot_after_a_rebuild(lab: SimulationLab) -> None:
    await start_upgrade_path(lab, snapshot=True, reindex=True, backup_check=True)
    assert (await run_until_done_or_blocked(lab, SimulationLab.run_tasks)).status is UpgradePathStatus.SUCCESS
    first, _, last = lab.world.snapshots.values()
    assert ({*first.indices}, {*last.indices}) == ({"index-0", "index-1"}, {*lab.world.indices})


async def run_until_done_or_blocked(lab: SimulationLab, work=fake_task_success) -> UpgradePath:
    """Run the upgrade path until it ends or needs an operator, and return it."""
    while (path := await run_until_idle(lab, work)).status is UpgradePathStatus.RUNNING:
        if path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED:
            break
        await lab.clock.sleep(2)
    return path
