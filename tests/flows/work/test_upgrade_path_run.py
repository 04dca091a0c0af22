"""Tests that an upgrade path runs one hop at a time, and waits for the operator only when necessary.

`tests/unit/store/test_journal.py` checks that no hop starts twice.
"""

from __future__ import annotations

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
from shardlift.model.requests import RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.simulator.build import sim_image
from shardlift.simulator.reindexing import count
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, Lab

VIRTUAL_TIME = True

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
ES_68, ES_710 = sim_image("6.8.23", ES), sim_image("7.10.2", ES)
OS_1, OS_2, OS_3 = (sim_image(version) for version in ("1.3.20", "2.19.4", "3.4.0"))
ALL = (ES_68, ES_710, OS_1, OS_2, OS_3)
ALL_HOPS = (ES_710.reference, OS_1.reference, OS_2.reference)
pytestmark = pytest.mark.lab(images=ALL, runs=ES_68)


def request(lab: Lab, **more: object) -> UpgradeRequest:
    fields = {"cluster_id": lab.cluster.id, "image": OS_3.reference, "strategy": Strategy.IN_PLACE, **more}
    return UpgradeRequest(**fields)  # type: ignore[arg-type]


async def begin(lab: Lab, via: tuple[str, ...] = (), **more: object) -> UpgradePath:
    await lab.service.upgrades.start(request(lab, via=via, **more), kind=UpgradeKind.PATH)
    return await lab.service.upgrade_paths.newest(lab.cluster)


async def cluster_of(lab: Lab) -> Cluster:
    return await lab.service.cluster(lab.cluster.id)


async def newest(lab: Lab) -> UpgradePath:
    return await lab.service.upgrade_paths.newest(await cluster_of(lab))


async def upgraded_at_once(lab: Lab) -> None:
    """Mark the running task as successful and all nodes as upgraded, without running it.

    Most tests only check what happens between two tasks.
    """
    for task in await lab.service.store.running_tasks(lab.cluster.id):
        image, lease = lab.service.backend.image(task.image_id), await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        journal = Journal(lab.service.store.database, lease)
        for node in lab.world.nodes.values():
            node.image_id, node.engine, node.version = image.id, image.engine, image.version
            await journal.node_switched(lab.cluster.node(node.name).id, image.id, None)
        now_runs = (image.id, str(image.engine), str(image.version))
        await journal.end_task(task.id, TaskStatus.SUCCESS, None, lab.clock.now(), cluster_image=now_runs)
        await lab.service.leases.release(lease)


async def run(lab: Lab, work: Callable[[Lab], Awaitable[object]] = upgraded_at_once) -> UpgradePath:
    """Finish tasks and advance the upgrade path until it ends or stops changing."""
    while True:
        before = await newest(lab)
        await work(lab)
        await lab.advance()
        after = await newest(lab)
        if after == before or after.status is not UpgradePathStatus.RUNNING:
            return after


def rebuild_indices(lab: Lab) -> None:
    """Simulate an operator rebuilding all indices on the current version."""
    node = next(iter(lab.world.nodes.values()))
    for index in lab.world.indices.values():
        index.created_by, index.created_on = node.engine, node.version


async def images_of_tasks(lab: Lab) -> list[str]:
    """Return the images of the cluster's tasks, oldest first."""
    page = await lab.service.tasks(lab.cluster.id)
    return [lab.service.backend.image(task.image_id).reference for task in reversed(page.items)]


async def test_a_check_describes_each_hop_and_changes_nothing(lab: Lab) -> None:
    report = await lab.service.upgrades.check(request(lab, via=ALL_HOPS))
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
    assert (await lab.service.tasks(lab.cluster.id)).total == 0
    with pytest.raises(NotFoundError, match="no upgrade path"):
        await newest(lab)


@pytest.mark.lab(images=ALL, runs=ES_68, nodes=2)
async def test_with_a_downtime_each_hop_waits_until_the_last_one_is_finalized(lab: Lab) -> None:
    await begin(lab, ALL_HOPS[:1], image=OS_1.reference, policy=Policy(downtime=True))
    waits = await run(lab, Lab.drive)
    assert (waits.begun, f"task finalize {lab.cluster.name}" in str(waits.waiting_for)) == (1, True)
    await lab.service.way_back.finalize(await lab.service.task(str(waits.task_id)))
    await lab.advance()
    second = await lab.service.task(str((await newest(lab)).task_id))
    assert (second.image_id, second.plan.keeps) == (OS_1.id, ES_710.id)


async def test_an_impossible_later_hop_blocks_the_first(lab: Lab) -> None:
    driver = lab.service.backend.driver("sim")

    async def java_problem(image: object) -> str | None:
        return "opensearch:3.4.0 requires Java 21 to 25; found: none" if image == OS_3 else None

    driver.java_problem = java_problem  # type: ignore[method-assign]
    lab.service.backend.driver = lambda _name: driver  # type: ignore[method-assign]
    with pytest.raises(RefusedError, match=r"cannot start the 3 hops to opensearch:3\.4\.0") as refused:
        await begin(lab)
    assert {one.rule for one in refused.value.findings} == {"java_available"}
    assert (await lab.service.tasks(lab.cluster.id)).total == 0


async def test_each_finding_is_at_the_first_hop_that_it_concerns(lab: Lab) -> None:
    lab.world.persistent["discovery.zen.publish_timeout"] = "31s"
    report = await lab.service.upgrades.check(request(lab))
    warned = [[one.evidence for one in hop.check.findings if one.rule == "no_archived_settings"] for hop in report.hops]
    assert warned[1] == ["discovery.zen.publish_timeout=31s"]
    assert warned[2] == []
    assert all(one.severity is Severity.WARN for hop in report.hops for one in hop.check.findings)


async def test_the_upgrade_path_waits_until_the_operator_has_rebuilt_indices(lab: Lab) -> None:
    begun = await begin(lab, ALL_HOPS)
    assert (begun.status, begun.begun, len(begun.hops)) == (UpgradePathStatus.RUNNING, 1, 4)
    for hop, (engine, version) in ((2, (OS, "1.3.20")), (3, (OS, "2.19.4"))):
        waits = await run(lab)
        assert waits.begun == hop
        assert waits.waiting_for is not None
        assert f"hop {hop + 1} to" in waits.waiting_for
        assert "index_compatible" in waits.waiting_for
        assert f"`shardlift reindex {lab.cluster.name} --for" in waits.waiting_for
        assert waits.waiting_for.count("index_compatible") == 1, "the reason has only the first finding"
        assert f"`shardlift check {lab.cluster.name} --to" in waits.waiting_for
        assert waits.look_at is not None
        assert (waits.waits.kind, waits.waits.until) == (WaitKind.HOP_BLOCKED, waits.look_at)
        assert {one["rule"] for one in waits.waits.evidence["findings"]} == {"index_compatible"}
        assert {(node.engine, node.version) for node in lab.world.nodes.values()} == {(engine, Version.parse(version))}
        rebuild_indices(lab)
        assert (await run(lab)).begun == hop, "Shardlift looks again only after a while"
        await lab.service.upgrade_paths.resume(await cluster_of(lab))
    done = await run(lab)
    assert (done.status, done.waiting_for) == (UpgradePathStatus.SUCCESS, None)
    assert done.ended_at is not None
    assert await images_of_tasks(lab) == [*ALL_HOPS, OS_3.reference]
    cluster = await cluster_of(lab)
    assert (cluster.engine, cluster.version) == (OS, OS_3.version)


async def test_an_upgrade_path_rebuilds_indices_between_its_hops_if_it_may(lab: Lab) -> None:
    before = {name: count(lab.world, name) for name in ("index-0", "index-1")}
    begun = await begin(lab, ALL_HOPS, reindex=True)
    assert begun.reindex
    await upgraded_at_once(lab)
    waits: set[str] = set()
    async with lab.working():
        while (path := await newest(lab)).status is UpgradePathStatus.RUNNING:
            if path.waits is not None:
                assert path.waits.kind is WaitKind.OTHER, path.waiting_for
                waits.add(path.waiting_for.partition(" cannot")[0])
            await lab.clock.sleep(1)
    assert path.status is UpgradePathStatus.SUCCESS
    assert waits == {f"indices to be rebuilt, because {image.reference}" for image in (OS_2, OS_3)}
    assert await images_of_tasks(lab) == [*ALL_HOPS, OS_3.reference]
    assert {*lab.world.indices} == {"rebuilt-2-index-0", "rebuilt-2-index-1"}
    assert {name: count(lab.world, f"rebuilt-2-{name}") for name in before} == before
    assert lab.world.indices["rebuilt-2-index-0"].aliases == {"index-0": {}}
    assert lab.world.lost() == {}


async def before_old_indices(lab: Lab) -> None:
    """Start an upgrade path and finish its first hop, so that the next hop requires an index rebuild."""
    await begin(lab, image=OS_2.reference, reindex=True)
    await upgraded_at_once(lab)


def assert_indices_as_before(lab: Lab) -> None:
    assert {name: index.writable for name, index in lab.world.indices.items()} == {"index-0": True, "index-1": True}


async def test_an_aborted_upgrade_path_rebuilds_no_more(lab: Lab) -> None:
    await before_old_indices(lab)
    async with lab.working():
        while lab.world.indices["index-0"].writable:
            await lab.clock.sleep(0.1)
        assert (await lab.service.upgrade_paths.abort(await cluster_of(lab))).status is UpgradePathStatus.ABORTED
        await lab.clock.sleep(600)
    assert_indices_as_before(lab)


@pytest.mark.parametrize("aborted", [False, True])
async def test_after_a_crash_a_half_built_index_is_finished_or_given_back(lab: Lab, aborted: bool) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "block_writes"):
            raise Crash

    await before_old_indices(lab)
    lab.fault = crash
    with pytest.raises(Crash):
        await lab.advance()
    assert not lab.world.indices["index-0"].writable
    lab.fault = lambda _when, _what, _where: None
    if aborted:
        await lab.service.upgrade_paths.abort(await cluster_of(lab))
        await lab.service.runner(kinds=()).finish()
        assert_indices_as_before(lab)
    else:
        await lab.advance()
        assert ({*lab.world.indices}, (await newest(lab)).begun) == ({"rebuilt-1-index-0", "rebuilt-1-index-1"}, 2)


async def test_a_runner_begins_no_hop_unless_it_may(lab: Lab) -> None:
    """Without a server, `task watch` and `reindex` must not start the next hop."""
    await begin(lab, (ES_710.reference,), image=OS_1.reference)
    await upgraded_at_once(lab)
    for kinds, begun in (((), 1), ([JobKind.REINDEX], 1), ([JobKind.UPGRADE], 2)):
        await lab.service.runner(kinds).finish()
        assert (await newest(lab)).begun == begun


async def test_a_waiting_path_allows_a_person_to_rebuild_indices(lab: Lab) -> None:
    await begin(lab, image=OS_2.reference)
    assert (await run(lab)).waits.kind is WaitKind.HOP_BLOCKED
    await lab.service.rebuilder.begin(await cluster_of(lab), OS_2)
    await lab.service.upgrade_paths.resume(await cluster_of(lab))
    assert (await run(lab)).status is UpgradePathStatus.SUCCESS


async def test_a_failure_to_rebuild_indices_waits_for_a_person(lab: Lab) -> None:
    def refuse(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "create_index"):
            raise EngineError("the engine refuses it", status=400)

    lab.fault = refuse
    await before_old_indices(lab)
    path = await run(lab)
    assert path.waits.kind is WaitKind.HOP_BLOCKED
    assert "the engine refuses it" in path.waiting_for
    assert path.look_at - lab.clock.now() > timedelta(minutes=50)
    lab.fault = lambda _when, _what, _where: None
    await lab.service.upgrade_paths.resume(await cluster_of(lab))
    assert (await run(lab)).status is UpgradePathStatus.SUCCESS


async def test_a_waiting_upgrade_path_continues_by_itself(lab: Lab) -> None:
    await begin(lab)
    waits = await run(lab)
    assert waits.look_at is not None
    assert waits.look_at - lab.clock.now() <= timedelta(seconds=30)
    rebuild_indices(lab)
    await lab.clock.sleep(31)
    assert (await run(lab)).begun == 2


@pytest.mark.parametrize("reindex", [False, True])
async def test_a_cluster_that_is_only_busy_needs_a_person_only_after_a_while(lab: Lab, reindex: bool) -> None:
    await begin(lab, ALL_HOPS, reindex=reindex)
    if reindex:  # the third hop also requires an index rebuild
        await upgraded_at_once(lab)
        await lab.advance()
    lab.world.snapshotting = frozenset({("index-0", 0)})
    busy = await run(lab)
    assert (busy.begun, busy.waits.kind) == (1 + reindex, WaitKind.OTHER)
    assert busy.waiting_for.endswith("a snapshot is running")
    for pause_s in (lab.service.settings.safety_timeout_s, 31):
        await lab.clock.sleep(pause_s)
        assert (await run(lab)).waits.kind is WaitKind.HOP_BLOCKED
    lab.world.snapshotting = frozenset()
    await lab.clock.sleep(31)
    assert (await run(lab)).begun > busy.begun


async def test_aborting_the_task_of_a_hop_ends_the_upgrade_path(lab: Lab) -> None:
    begun = await begin(lab)
    assert begun.task_id is not None
    await lab.service.abort(begun.task_id)
    ended = await run(lab)
    assert (ended.status, ended.begun) == (UpgradePathStatus.ABORTED, 1)
    with pytest.raises(RefusedError, match="has ended"):
        await lab.service.upgrade_paths.resume(await cluster_of(lab))


async def test_aborting_an_upgrade_path_ends_its_task_too(lab: Lab) -> None:
    begun = await begin(lab)
    assert begun.task_id is not None
    assert (await lab.service.upgrade_paths.abort(await cluster_of(lab))).status is UpgradePathStatus.ABORTED
    await lab.drive()
    task = await lab.service.task(begun.task_id)
    assert (task.status, task.aborting) == (TaskStatus.FAILED, True)
    await lab.advance()
    assert (await newest(lab)).begun == 1


async def test_a_waiting_upgrade_path_allows_restarts_but_no_other_upgrade(lab: Lab) -> None:
    await begin(lab)
    await run(lab)
    with pytest.raises(BusyError, match=r"multi-hop upgrade of .* is already in progress"):
        await lab.service.upgrade(request(lab, image=OS_2.reference))
    with pytest.raises(BusyError, match=r"multi-hop upgrade of .* is already in progress"):
        await begin(lab)
    assert (await lab.service.move(RestartRequest(lab.cluster.id))).status is TaskStatus.RUNNING


async def test_a_failed_hop_stops_the_upgrade_path_until_the_retry(lab: Lab) -> None:
    begun = await begin(lab)
    assert begun.task_id is not None
    lab.world.nodes[lab.cluster.nodes[2].name].starts = False
    stopped = await run(lab, Lab.drive)
    assert (stopped.status, stopped.begun) == (UpgradePathStatus.RUNNING, 1)
    assert stopped.waiting_for is not None
    assert "hop 1 failed" in stopped.waiting_for
    assert f"task retry {begun.task_id}" in stopped.waiting_for
    assert (stopped.waits.kind, stopped.waits.actions) == (
        WaitKind.HOP_FAILED,
        (WaitAction.RETRY, WaitAction.ABORT),
    )
    assert stopped.look_at is None, "a retry continues it at once"
    lab.world.repair()
    await lab.service.retry(begun.task_id)
    assert (await newest(lab)).waiting_for is None
    assert (await run(lab)).begun == 1
    assert "hop 2 to" in ((await newest(lab)).waiting_for or ""), "the second hop waits now"


async def test_the_options_of_the_request_apply_to_every_hop(lab: Lab) -> None:
    """Both hops run their tasks on the simulated nodes, instead of being marked as successful."""
    await begin(lab, (ES_710.reference,), image=OS_1.reference, policy=Policy(canary=True))
    for _ in range(2):
        task = (await lab.service.tasks(lab.cluster.id)).items[0]
        assert (task.policy.canary, task.strategy) == (True, Strategy.IN_PLACE)
        await lab.service.approve(task.id)
        await lab.drive()
        await lab.advance()
    assert (await newest(lab)).status is UpgradePathStatus.SUCCESS
    assert {(node.engine, node.version) for node in lab.world.nodes.values()} == {(OS, OS_1.version)}


@pytest.mark.lab(images=ALL, runs=OS_1, nodes=1, replicas=0)
@pytest.mark.parametrize(
    ("options", "snapshots"),
    [({"policy": Policy(downtime=True, by_hand=True)}, 2), ({"policy": Policy(downtime=True)}, 1)],
    ids=["without rollback data", "with rollback data"],
)
async def test_a_path_takes_a_snapshot_of_rebuilt_indices_only_if_a_hop_needs_it(
    lab: Lab, options: dict, snapshots: int
) -> None:
    await begin(lab, snapshot=True, reindex=True, **options)
    assert (await finish_with_jobs(lab)).status is UpgradePathStatus.SUCCESS
    assert len(lab.world.snapshots) == snapshots


@pytest.mark.lab(images=ALL, runs=OS_1)
async def test_a_path_with_a_backup_check_takes_one_more_snapshot_after_a_rebuild(lab: Lab) -> None:
    await begin(lab, snapshot=True, reindex=True, backup_check=True)
    assert (await finish_with_jobs(lab)).status is UpgradePathStatus.SUCCESS
    first, second = lab.world.snapshots.values()
    assert ({*first.indices}, {*second.indices}) == ({"index-0", "index-1"}, {*lab.world.indices})


async def finish_with_jobs(lab: Lab) -> UpgradePath:
    """Run the upgrade path until it ends or needs an operator, and return it."""
    while (path := await run(lab)).status is UpgradePathStatus.RUNNING:
        if path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED:
            break
        await lab.clock.sleep(2)
    return path
