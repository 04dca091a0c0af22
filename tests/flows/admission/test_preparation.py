"""Tests for host preparation, which runs after the rules have passed.

If the client cannot wait for the preparation, it becomes the first stage of the task.
"""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import timedelta

import pytest
from sqlalchemy.exc import IntegrityError

from shardlift.access.audit import AuditEntry, use_audit_entry
from shardlift.access.permissions import AccessLevel, use_access_level
from shardlift.admission.admission import RequestDeadline
from shardlift.errors import DriverError, NotPermittedError, RefusedError, ShardliftError
from shardlift.execution.context import StepFailedError
from shardlift.execution.executor import StepEvent
from shardlift.hosts.activity import track_activity
from shardlift.hosts.protocol import Hosts
from shardlift.model import (
    Cluster,
    HostReport,
    Image,
    InstalledPackage,
    Node,
    Policy,
    Rehearsal,
    StepStatus,
    Strategy,
    Task,
    TaskStatus,
    UpgradePathStatus,
    Wait,
    WaitKind,
)
from shardlift.model.requests import RULE_FLAGS, RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.planning.rules import registry
from shardlift.planning.rules.scope import RuleStage, rule
from shardlift.server.css.documents import UpgradeDetailInfo
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.store.journal import Journal
from shardlift.summary.check_loader import summarize_upgrade_check
from tests.support.clusters.worlds import NEW, OLD, SimulationLab

VIRTUAL_TIME = True
OLDER = make_sim_image("1.3.20")


class SlowPreparationDriver(SimDriver):
    """A simulated driver whose downloads take 40 s, and whose rehearsals and pre-restart inspections take 180 s."""

    inspects, prepares_at_once = True, False
    calls: list[str]
    starts = downloads = True
    cause = "Unrecognized VM option"

    async def prepare_image(self, image: Image) -> None:
        if not await self.is_image_ready(image):
            self.calls.append("download")
            await asyncio.sleep(40)
            if not self.downloads:
                raise DriverError("the digest is wrong", remedy="download it again")
        await super().prepare_image(image)

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        rehearsal = None
        if rehearse is not None:
            await self._simulate_slow_call(nodes, "rehearses")
            rehearsal = Rehearsal(self.starts, "" if self.starts else self.cause)
        installed = InstalledPackage("archive", "opensearch", "2.19.4", "installed")
        return {node.name: HostReport(installed, enabled=True, home=node.name, rehearsal=rehearsal) for node in nodes}

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        await self._simulate_slow_call(nodes, "reads")
        return {}

    async def _simulate_slow_call(self, nodes: Collection[Node], what: str) -> None:
        with track_activity(next(iter(nodes)).name, what):
            await asyncio.sleep(180)
        self.calls.append(what)

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        self.calls.append("tidy")


class SlowPreparationBackend(SimBackend):
    slow: SlowPreparationDriver

    def get_cluster_driver(self, cluster: Cluster) -> Hosts:
        return self.slow


@pytest.fixture
async def slow(lab: SimulationLab) -> SimulationLab:
    backend = SlowPreparationBackend(lab.world, (OLDER, OLD, NEW), lab.interceptor)
    backend.slow = SlowPreparationDriver(lab.world, lab.interceptor)
    backend.slow.calls = []
    return replace(lab, service=Service(lab.service.store.database, backend, lab.service.settings, lab.clock, "test:1"))


def get_slow_driver(lab: SimulationLab) -> SlowPreparationDriver:
    return lab.service.backend.slow


def is_rehearsing(wait: Wait) -> bool:
    return "rehearses" in wait.evidence["hosts"].values()


async def upgrade_with_deadline(lab: SimulationLab, deadline: RequestDeadline | None = None) -> Task:
    return await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id), deadline=deadline or RequestDeadline(50))


async def test_failing_rule_rejects_request_before_contacting_hosts(slow: SimulationLab) -> None:
    slow.world.persistent["cluster.blocks.read_only"] = "true"
    with pytest.raises(RefusedError):
        await slow.submit_upgrade()
    assert get_slow_driver(slow).calls == []


async def test_request_without_deadline_rechecks_cluster_after_preparation(slow: SimulationLab) -> None:
    slow.world.schedule_callback(
        100, lambda: slow.world.put_cluster_setting("persistent", "cluster.blocks.read_only", "true") or ""
    )
    with pytest.raises(RefusedError):
        await slow.submit_upgrade()
    assert get_slow_driver(slow).calls == ["download", "rehearses", "tidy"]
    slow.world.persistent.clear()
    assert (await slow.submit_upgrade()).to_prepare is None


@pytest.mark.slow
@pytest.mark.databases
@pytest.mark.long_cases("postgresql")
async def test_short_request_deadline_defers_preparation_to_task(slow: SimulationLab, wording) -> None:
    start_s = slow.clock.elapsed_s()
    task = await upgrade_with_deadline(slow, RequestDeadline(0.5))
    assert (task.status, task.waits.kind) == (TaskStatus.RUNNING, WaitKind.PREPARE)
    assert slow.clock.elapsed_s() - start_s < 40, "the call must not wait for the download (virtual time)"
    async with slow.run_tasks_in_background() as driving:
        now = await slow.wait_until_blocked(task, WaitKind.PREPARE, where=is_rehearsing)
        assert now.waits.evidence["hosts"] == {slow.cluster.nodes[0].name: "rehearses"}
        assert {row.status for row in now.steps} == {StepStatus.WAITING}
        assert UpgradeDetailInfo.from_task(now, NEW).current_node_detail[0].desc == wording
        assert (slow.world.effects, slow.unclaimed_settings) == ([], {})
        await driving
    assert (await slow.assert_upgraded(task.id)).to_prepare is None


async def test_restart_defers_host_inspection_to_task(slow: SimulationLab) -> None:
    task = await slow.service.start_move(RestartRequest(slow.cluster.id), deadline=RequestDeadline(50))
    assert (task.waits.kind, get_slow_driver(slow).calls) == (WaitKind.PREPARE, [])
    await slow.crash_at_event("begun", task.total[0], 0)
    assert get_slow_driver(slow).calls == ["reads"]


@pytest.mark.slow
@pytest.mark.parametrize(("broken", "words"), [("starts", "target_starts"), ("downloads", "the digest is wrong")])
async def test_deferred_preparation_failure_fails_task_and_can_be_retried(
    slow: SimulationLab, broken: str, words: str
) -> None:
    setattr(get_slow_driver(slow), broken, False)
    task = await upgrade_with_deadline(slow, RequestDeadline(10))
    failed = await slow.run_tasks()
    first = failed.get_node_steps(task.total[0])[0]
    assert (failed.status, first.status, words in first.desc) == (TaskStatus.FAILED, StepStatus.FAILED, True)
    assert slow.world.effects == []
    await slow.service.retry(task.id)
    assert (await slow.run_tasks()).status is TaskStatus.FAILED
    setattr(get_slow_driver(slow), broken, True)
    await slow.service.retry(task.id)
    await slow.finish_upgrade(task)


async def test_abort_cancels_preparation_and_cleans_up_hosts(slow: SimulationLab) -> None:
    task = await upgrade_with_deadline(slow)
    async with slow.run_tasks_in_background() as driving:
        await slow.wait_until_blocked(task, WaitKind.PREPARE, where=is_rehearsing)
        await slow.service.abort(task.id)
        assert (await driving).status is TaskStatus.FAILED
    assert (get_slow_driver(slow).calls, slow.world.effects) == (["download", "tidy"], [])


async def abort_before_first_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    await lab.service.abort(task.id)
    await lab.run_tasks()


async def test_abort_before_first_node_removes_staged_packages(slow: SimulationLab) -> None:
    await abort_before_first_node(slow)
    assert get_slow_driver(slow).calls == ["download", "rehearses", "tidy"]


async def test_abort_before_first_node_keeps_backups_of_failed_task(slow: SimulationLab) -> None:
    def fail_first_step(event: StepEvent) -> None:
        if event.kind == "begun":
            raise StepFailedError("injected")

    await slow.submit_upgrade()
    assert (await slow.run_tasks(fail_first_step)).can_continue
    await abort_before_first_node(slow)
    assert "tidy" not in get_slow_driver(slow).calls


@pytest.mark.parametrize("seconds", [50, 500])
async def test_no_task_is_created_if_client_disconnects(slow: SimulationLab, seconds: float, wording) -> None:
    async def is_disconnected() -> bool:
        return True

    with pytest.raises(ShardliftError) as raised:
        await upgrade_with_deadline(slow, RequestDeadline(seconds, is_disconnected))
    assert raised.value.message == wording
    assert ((await slow.service.list_tasks(slow.cluster.id)).total, get_slow_driver(slow).calls[-1]) == (0, "tidy")


@pytest.mark.databases
async def test_database_prevents_starting_unprepared_task(slow: SimulationLab) -> None:
    """An older release does not know about preparation, but marks a task as active before it changes anything."""
    task = await upgrade_with_deadline(slow, RequestDeadline(0.5))
    async with slow.service.leases.hold(slow.cluster.id) as lease:
        with pytest.raises(IntegrityError):
            await Journal(slow.service.store.database, lease).mark_active(task.id)


def make_indices_compatible(lab: SimulationLab) -> None:
    """Set the indices' creation version so that every release in the test can open them."""
    for index in lab.world.indices.values():
        index.created_on = OLD.version


@pytest.mark.slow
@pytest.mark.lab(images=(OLDER, OLD, NEW), runs=OLDER)
async def test_each_upgrade_in_path_inherits_request_options(slow: SimulationLab) -> None:
    make_indices_compatible(slow)
    request = UpgradeRequest(
        slow.cluster.id, NEW.id, Strategy.IN_PLACE, agency="ours", policy=Policy(canary=True), rehearse=False
    )
    await slow.service.upgrades.start(request, kind=UpgradeKind.PATH)
    for _ in range(2):
        task = (await slow.service.list_tasks(slow.cluster.id)).items[0]
        assert (task.agency, task.policy, task.strategy) == ("ours", request.policy, Strategy.IN_PLACE)
        await slow.service.approve(task.id)
        await slow.run_tasks()
        await slow.advance_jobs()
    assert (await slow.service.upgrade_paths.load_latest(slow.cluster)).status is UpgradePathStatus.SUCCESS
    assert "rehearses" not in get_slow_driver(slow).calls


@pytest.mark.slow
async def test_upgrade_path_reports_preparation_and_backs_off_after_failure(slow: SimulationLab) -> None:
    paths = slow.service.upgrade_paths
    get_slow_driver(slow).starts = False
    await slow.service.upgrades.enqueue([UpgradeRequest(slow.cluster.id, NEW.id)])
    async with slow.run_background_worker():
        await slow.clock.sleep(100)
        assert (await paths.load_latest(slow.cluster)).waits.kind is WaitKind.PREPARE
        await slow.clock.sleep(400)
    path = await paths.load_latest(slow.cluster)
    assert (path.waits.rules, get_slow_driver(slow).calls) == (("target_starts",), ["download", "rehearses", "tidy"])
    assert path.look_at - slow.clock.now() > timedelta(minutes=50)


async def test_upgrade_path_check_rehearses_first_hop_only_on_request(slow: SimulationLab) -> None:
    make_indices_compatible(slow)
    get_slow_driver(slow).starts = False
    request = UpgradeRequest(slow.cluster.id, NEW.id)
    assert (await slow.service.upgrades.check(request, kind=UpgradeKind.PATH)).blocking == ()
    rehearsed = await slow.service.upgrades.check(replace(request, rehearse=True), kind=UpgradeKind.PATH)
    assert {finding.rule for finding in rehearsed.blocking} == {"target_starts"}


@pytest.mark.slow
@pytest.mark.parametrize("rules", ["HOST_RULES", "NODE_RULES"])
async def test_rule_options_reach_the_rules_that_a_stored_task_runs(
    slow: SimulationLab, rules: str, monkeypatch
) -> None:
    options = {"batch_size": 2, **dict.fromkeys(RULE_FLAGS, True)}
    received = []

    @rule(RuleStage.HOSTS | RuleStage.NODE)
    def new_rule(rule_input):
        received.append({name: getattr(rule_input, name) for name in options})
        yield from ()

    monkeypatch.setattr(registry, rules, (*getattr(registry, rules), new_rule))  # no existing rule reads them here
    for name in list(slow.world.indices):  # so that the backup check passes
        slow.world.delete_index(name)
    request = UpgradeRequest(slow.cluster.id, NEW.id, Strategy.IN_PLACE, **options)
    await slow.service.upgrade(request, deadline=RequestDeadline(50))
    assert (await slow.run_tasks()).status is TaskStatus.SUCCESS
    assert received
    assert received == [options] * len(received)


@pytest.mark.lab(images=(OLDER, OLD, NEW), runs=OLDER)
@pytest.mark.parametrize("target", [OLD, NEW], ids=["task", "path"])
async def test_start_checks_once_before_and_once_after_preparation(slow: SimulationLab, target: Image) -> None:
    calls = get_slow_driver(slow).calls
    slow.interceptor.read_fault = lambda _when, call, _where: calls.append(call) if call == "observe" else None
    await slow.service.upgrades.start(UpgradeRequest(slow.cluster.id, target.id))
    assert calls == ["observe", "download", "rehearses", "observe"]


@pytest.mark.slow
async def test_ignored_rule_covers_only_findings_that_were_shown(slow: SimulationLab) -> None:
    get_slow_driver(slow).starts = False
    request = UpgradeRequest(slow.cluster.id, NEW.id, ignore_rules=("target_starts",))
    with use_access_level(AccessLevel.PROJECT), pytest.raises(NotPermittedError, match="ignore a rule"):
        await slow.service.upgrade(request)
    deferred = await slow.service.upgrade(request, deadline=RequestDeadline(10))
    assert "after the request was accepted" in str(
        (await slow.run_tasks()).get_node_steps(deferred.total[0])[0].evidence
    )
    await slow.service.abort(deferred.id)
    await slow.run_tasks()

    with use_audit_entry(AuditEntry("native")) as entry:
        task = await slow.service.upgrade(request)
    assert entry.subject == "ignoring target_starts"
    assert [finding.rule for finding in task.plan.findings if "(ignored)" in finding.reason] == ["target_starts"]
    await slow.finish_upgrade(task)


@pytest.mark.slow
@pytest.mark.lab(images=(OLDER, OLD, NEW), runs=OLDER)
@pytest.mark.parametrize("is_new", [False, True])
async def test_new_finding_of_ignored_rule_blocks_later_hop(slow: SimulationLab, *, is_new: bool) -> None:
    make_indices_compatible(slow)
    driver = get_slow_driver(slow)
    driver.starts = False
    request = UpgradeRequest(slow.cluster.id, NEW.id, ignore_rules=("target_starts",))
    await slow.service.upgrades.start(request, kind=UpgradeKind.PATH)
    await slow.run_tasks()
    driver.cause = "jar hell" if is_new else driver.cause
    await slow.advance_jobs()
    path = await slow.service.upgrade_paths.load_latest(slow.cluster)
    tasks = (await slow.service.list_tasks(slow.cluster.id)).items
    assert len(tasks) == (1 if is_new else 2)
    assert not is_new or path.waits.rules == ("target_starts",)


@pytest.mark.slow
async def test_failed_rehearsal_precedes_the_snapshot(slow: SimulationLab) -> None:
    get_slow_driver(slow).starts = False
    with pytest.raises(RefusedError):
        await slow.service.upgrades.start(UpgradeRequest(slow.cluster.id, NEW.id, snapshot=True))
    assert not slow.world.snapshots


@pytest.mark.slow
async def test_hosts_rehearse_once_and_keep_their_packages_during_the_snapshot(slow: SimulationLab) -> None:
    slow.world.create_index(IndexSpec("large", 2, 1, 5000 * MIB))
    task = (await slow.service.upgrades.start(UpgradeRequest(slow.cluster.id, NEW.id))).task
    async with slow.run_tasks_in_background() as running:
        await slow.wait_until_blocked(task, WaitKind.SNAPSHOT)
        assert get_slow_driver(slow).calls == ["download", "rehearses"]
        await slow.service.abort(task.id)
        await running
    assert get_slow_driver(slow).calls == ["download", "rehearses", "tidy"]


@pytest.mark.slow
async def test_check_is_not_reported_as_passed_before_the_hosts_refuse(slow: SimulationLab) -> None:
    get_slow_driver(slow).starts = False
    start = asyncio.create_task(slow.service.upgrade(UpgradeRequest(slow.cluster.id, NEW.id)))
    await slow.clock.sleep(100)
    stages = [*slow.service.activities.get_progress(slow.cluster.id).stages]
    with pytest.raises(RefusedError):
        await start
    assert [stage.name for stage in stages] == ["Download"]


@pytest.mark.slow
async def test_verdict_does_not_hide_an_ignored_block(slow: SimulationLab) -> None:
    get_slow_driver(slow).starts = False
    report = await slow.service.check(
        UpgradeRequest(slow.cluster.id, NEW.id, rehearse=True, ignore_rules=("target_starts",))
    )
    summary = await summarize_upgrade_check(slow.service, slow.cluster, [report])
    assert summary.sentence.endswith("but the request ignores 1 blocking issue")
    assert [step.rule for step in summary.steps] == ["target_starts"]
