"""Tests that a task never starts an unplanned version, no matter when the installed package changes."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.hosts.protocol import EngineProcess
from shardlift.model import HostReport, Image, Node, Policy, Strategy, SubStep, TaskKind, TaskStatus, Version, WaitKind
from shardlift.model.requests import RestartRequest
from shardlift.model.wait import WaitAction
from shardlift.simulator.driver import SimDriver
from shardlift.summary.summaries import summarize_task_offline
from tests.support.clusters.observations import HOST
from tests.support.clusters.worlds import NEW, OLD, SimulationLab

VIRTUAL_TIME = True

DOWNTIME = Policy(downtime=True)
RESTORE_PROBLEM = "its plugin has been replaced", "reinstall it"
MODES = pytest.mark.parametrize("policy", [Policy(), DOWNTIME], ids=["rolling", "downtime"])


class PackageHosts(SimDriver):
    """A simulated driver whose packages can be replaced outside Shardlift.

    `replaced` maps a node name to the externally installed release, which the node runs after its next start.
    """

    replaced: dict[str, Image]
    reports_saved_version = True
    cannot_restore: tuple[str, str] | None = None

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        del rehearse
        report = replace(HOST, cannot_restore=self.cannot_restore)
        return {node.name: replace(report, home=f"/opt/{node.name}") for node in nodes}

    async def fetch_installed_version(self, node: Node) -> Version | None:
        return (
            self.replaced[node.name].version
            if node.name in self.replaced
            else await super().fetch_installed_version(node)
        )

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        if node.name in self.replaced and await self.find_process(node) is None:
            await self.switch_image(node, self.replaced.pop(node.name), task_id="outside", fresh_data=False)
        return await super().start(node)

    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        version = await super().verify_rollback_data(node, task_id=task_id)
        return version if self.reports_saved_version else None


@pytest.fixture
def hosts(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch) -> PackageHosts:
    driver = PackageHosts(lab.world, lab.interceptor)
    driver.replaced = {}
    monkeypatch.setattr(lab.service.backend, "get_cluster_driver", lambda _cluster: driver)
    return driver


def save_new_version(lab: SimulationLab, key: str) -> None:
    """Put the new version into the rollback data, as earlier releases did if the new package was already installed."""
    for node in lab.world.nodes.values():
        node.kept[key] = replace(node.kept[key], image_id=NEW.id, version=NEW.version)


@MODES
async def test_no_node_is_stopped_if_package_changes_after_check(
    lab: SimulationLab, hosts: PackageHosts, policy: Policy
) -> None:
    task = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=policy))
    hosts.replaced[task.total[0]] = NEW
    failed = await lab.run_tasks()
    assert (failed.status, lab.list_affected_nodes("stop")) == (TaskStatus.FAILED, [])
    (row,) = (row for row in failed.steps if row.status == "FAILED")
    assert all(str(image.version) in row.evidence["error"] for image in (OLD, NEW))
    upgrade = f"shardlift upgrade {lab.cluster.name} --to {NEW.reference}" + " --downtime" * policy.downtime
    assert row.evidence["commands"] == [f"shardlift task abort {task.id}", upgrade]


@pytest.mark.slow
@MODES
@pytest.mark.parametrize("script", ["exit 0", "exit 1"])
async def test_package_upgraded_by_script_is_not_started(
    lab: SimulationLab, hosts: PackageHosts, tmp_path: Path, policy: Policy, script: str
) -> None:
    (file := tmp_path / "patch.sh").write_text(script)
    task = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=replace(policy, script=str(file))))

    def upgrade_package(*point: str) -> None:
        if point == ("before", "host.script", task.total[0]):
            hosts.replaced[task.total[0]] = NEW

    lab.fault = upgrade_package
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert task.total[0] not in lab.list_affected_nodes("start")

    lab.fault = lambda *_point: None
    hosts.replaced.clear()
    file.write_text("exit 0")
    await lab.service.retry(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert lab.get_versions() == {str(OLD.version)}


@pytest.mark.slow
async def test_failure_during_shutdown_does_not_start_replaced_package(lab: SimulationLab, hosts: PackageHosts) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)
    hosts.replaced[task.total[0]] = NEW

    def fill_disk(*point: str) -> None:
        if point[:2] == ("before", "host.keep data"):
            raise DriverError("No space left on device")

    lab.fault = fill_disk
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert task.total[0] not in lab.list_affected_nodes("start")


@pytest.mark.slow
async def test_no_rollback_data_is_saved_for_node_with_unexpected_version(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)
    lab.world.nodes[task.total[0]].version = Version(2, 19, 5)
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert lab.list_affected_nodes("stop") == []


async def test_rollback_data_containing_new_version_is_rejected(lab: SimulationLab, wording) -> None:
    upgrade = await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME))
    save_new_version(lab, upgrade.id)
    with pytest.raises(RefusedError) as raised:
        await lab.service.rollbacks.rollback(upgrade)
    assert all(str(image.version) in raised.value.message for image in (OLD, NEW))
    assert raised.value.message == wording


@pytest.mark.slow
async def test_rollback_does_not_start_wrong_version_from_unverified_data(
    lab: SimulationLab, hosts: PackageHosts
) -> None:
    upgrade = await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME))
    save_new_version(lab, upgrade.id)
    hosts.reports_saved_version, starts = False, lab.list_affected_nodes("start")
    await lab.service.rollbacks.rollback(upgrade)
    failed = await lab.run_tasks()
    assert (failed.kind, failed.status) == (TaskKind.ROLLING_BACK, TaskStatus.FAILED)
    assert {row.order for row in failed.steps if row.status == "FAILED"} == {SubStep.NODE_START}
    assert lab.list_affected_nodes("start") == starts


@pytest.mark.slow
async def test_no_automatic_rollback_if_saved_version_is_wrong(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)

    def fail_start(*point: str) -> None:
        if point[:2] == ("before", "host.start"):
            save_new_version(lab, task.id)
            raise DriverError("unrecognized JVM option")

    lab.fault = fail_start
    failed = await lab.run_tasks()
    assert (failed.id, failed.status, lab.list_affected_nodes("return")) == (task.id, TaskStatus.FAILED, [])
    assert "shardlift task rollback" not in str(failed.fail_message)


@pytest.mark.slow
@pytest.mark.parametrize("problem", [None, RESTORE_PROBLEM])
async def test_rejection_is_offered_only_if_running_version_is_restorable(
    lab: SimulationLab, hosts: PackageHosts, problem: tuple[str, str] | None
) -> None:
    hosts.cannot_restore = problem
    task = await lab.submit_upgrade(policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        waiting = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
    assert (WaitAction.REJECT in waiting.waits.actions) == (problem is None)


@pytest.mark.slow
async def test_upgrade_is_rejected_if_running_version_is_not_restorable(
    lab: SimulationLab, hosts: PackageHosts
) -> None:
    hosts.cannot_restore = RESTORE_PROBLEM
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME, snapshot=False)
    assert [(finding.rule, RESTORE_PROBLEM[0] in finding.evidence) for finding in refused.value.findings] == [
        ("way_back_exists", True)
    ]


@pytest.mark.slow
async def test_cluster_is_not_reported_as_down_without_being_queried(lab: SimulationLab, wording) -> None:
    task = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=DOWNTIME))

    def upgrade_at_start(*point: str) -> None:
        if point == ("before", "host.start", task.total[0]):
            lab.world.nodes[task.total[0]].version = Version(2, 19, 5)

    lab.fault = upgrade_at_start
    summary = await summarize_task_offline(lab.service, lab.cluster, await lab.run_tasks())
    assert "opensearch 2.19.5" in str(summary.sentence)
    assert str(summary.detail) == wording
