"""Tests that a task never starts an unplanned version, no matter when the installed package changes."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.hosts.protocol import ProcessSeen
from shardlift.model import HostReport, Image, Node, Policy, Strategy, SubStep, TaskKind, TaskStatus, Version
from shardlift.model.requests import RestartRequest
from shardlift.model.wait import WaitAction
from shardlift.simulator.driver import SimDriver
from shardlift.summary.summaries import of_task_alone
from tests.support.clusters.observations import HOST
from tests.support.clusters.worlds import NEW, OLD, Lab

VIRTUAL_TIME = True

DOWNTIME = Policy(downtime=True)
LOST = "its plugin has been replaced", "reinstall it"
MODES = pytest.mark.parametrize("policy", [Policy(), DOWNTIME], ids=["rolling", "downtime"])


class PackageHosts(SimDriver):
    """A simulated driver whose packages can be replaced outside Shardlift.

    `replaced` maps a node name to the externally installed release, which the node runs after its next start.
    """

    replaced: dict[str, Image]
    reports_saved_version = True
    cannot_restore: tuple[str, str] | None = None

    async def inspect(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        del rehearse
        report = replace(HOST, cannot_restore=self.cannot_restore)
        return {node.name: replace(report, home=f"/opt/{node.name}") for node in nodes}

    async def installed_version(self, node: Node) -> Version | None:
        return self.replaced[node.name].version if node.name in self.replaced else await super().installed_version(node)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        if node.name in self.replaced and await self.process(node) is None:
            await self.switch(node, self.replaced.pop(node.name), key="outside", fresh_data=False)
        return await super().start(node)

    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        version = await super().verify_kept(node, key=key)
        return version if self.reports_saved_version else None


@pytest.fixture
def hosts(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> PackageHosts:
    driver = PackageHosts(lab.world, lab._interceptor)
    driver.replaced = {}
    monkeypatch.setattr(lab.service.backend, "hosts", lambda _cluster: driver)
    return driver


def save_new_version(lab: Lab, key: str) -> None:
    """Put the new version into the rollback data, as earlier releases did if the new package was already installed."""
    for node in lab.world.nodes.values():
        node.kept[key] = replace(node.kept[key], image_id=NEW.id, version=NEW.version)


@MODES
async def test_a_package_that_changes_after_the_check_stops_no_node(
    lab: Lab, hosts: PackageHosts, policy: Policy
) -> None:
    task = await lab.service.move(RestartRequest(lab.cluster.id, policy=policy))
    hosts.replaced[task.total[0]] = NEW
    failed = await lab.drive()
    assert (failed.status, lab.effects_of("stop")) == (TaskStatus.FAILED, [])
    (row,) = (row for row in failed.steps if row.status == "FAILED")
    assert all(str(image.version) in row.evidence["error"] for image in (OLD, NEW))
    upgrade = f"shardlift upgrade {lab.cluster.name} --to {NEW.reference}" + " --downtime" * policy.downtime
    assert row.evidence["commands"] == [f"shardlift task abort {task.id}", upgrade]


@MODES
@pytest.mark.parametrize("script", ["exit 0", "exit 1"])
async def test_a_package_that_a_script_has_upgraded_is_not_started(
    lab: Lab, hosts: PackageHosts, tmp_path: Path, policy: Policy, script: str
) -> None:
    (file := tmp_path / "patch.sh").write_text(script)
    task = await lab.service.move(RestartRequest(lab.cluster.id, policy=replace(policy, script=str(file))))

    def upgrade_package(*point: str) -> None:
        if point == ("before", "host.script", task.total[0]):
            hosts.replaced[task.total[0]] = NEW

    lab.fault = upgrade_package
    assert (await lab.drive()).status is TaskStatus.FAILED
    assert task.total[0] not in lab.effects_of("start")

    lab.fault = lambda *_point: None
    hosts.replaced.clear()
    file.write_text("exit 0")
    await lab.service.retry(task.id)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert lab.versions() == {str(OLD.version)}


async def test_an_upgrade_that_fails_at_the_stop_does_not_start_the_installed_version(
    lab: Lab, hosts: PackageHosts
) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME)
    hosts.replaced[task.total[0]] = NEW

    def fill_disk(*point: str) -> None:
        if point[:2] == ("before", "host.keep data"):
            raise DriverError("No space left on device")

    lab.fault = fill_disk
    assert (await lab.drive()).status is TaskStatus.FAILED
    assert task.total[0] not in lab.effects_of("start")


async def test_no_rollback_data_is_saved_of_a_node_that_has_restarted_with_another_version(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME)
    lab.world.nodes[task.total[0]].version = Version(2, 19, 5)
    assert (await lab.drive()).status is TaskStatus.FAILED
    assert lab.effects_of("stop") == []


async def test_rollback_data_with_the_new_version_is_refused(lab: Lab) -> None:
    upgrade = await lab.finish(await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME))
    save_new_version(lab, upgrade.id)
    with pytest.raises(RefusedError, match=f"{NEW.version} instead of {OLD.version}"):
        await lab.service.way_back.rollback(upgrade)


async def test_such_data_is_not_started_if_the_host_cannot_report_its_version(lab: Lab, hosts: PackageHosts) -> None:
    upgrade = await lab.finish(await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME))
    save_new_version(lab, upgrade.id)
    hosts.reports_saved_version, starts = False, lab.effects_of("start")
    await lab.service.way_back.rollback(upgrade)
    failed = await lab.drive()
    assert (failed.kind, failed.status) == (TaskKind.ROLLING_BACK, TaskStatus.FAILED)
    assert {row.order for row in failed.steps if row.status == "FAILED"} == {SubStep.NODE_START}
    assert lab.effects_of("start") == starts


async def test_such_data_starts_no_automatic_rollback(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME)

    def fail_start(*point: str) -> None:
        if point[:2] == ("before", "host.start"):
            save_new_version(lab, task.id)
            raise DriverError("unrecognized JVM option")

    lab.fault = fail_start
    failed = await lab.drive()
    assert (failed.id, failed.status, lab.effects_of("return")) == (task.id, TaskStatus.FAILED, [])
    assert "shardlift task rollback" not in str(failed.fail_message)


@pytest.mark.parametrize("problem", [None, LOST])
async def test_a_rejection_is_offered_only_if_the_running_version_can_be_restored(
    lab: Lab, hosts: PackageHosts, problem: tuple[str, str] | None
) -> None:
    hosts.cannot_restore = problem
    task = await lab.submit(policy=Policy(canary=True))
    async with lab.driven():
        waiting = await lab.until_blocked(task, "approval")
    assert (WaitAction.REJECT in waiting.waits.actions) == (problem is None)


async def test_no_rollback_is_planned_if_the_running_version_cannot_be_restored(lab: Lab, hosts: PackageHosts) -> None:
    hosts.cannot_restore = LOST
    with pytest.raises(RefusedError) as refused:
        await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME)
    assert [(one.rule, LOST[0] in one.evidence) for one in refused.value.findings] == [("way_back_exists", True)]


async def test_a_cluster_that_nobody_has_queried_is_not_reported_as_down(lab: Lab) -> None:
    task = await lab.service.move(RestartRequest(lab.cluster.id, policy=DOWNTIME))

    def upgrade_at_start(*point: str) -> None:
        if point == ("before", "host.start", task.total[0]):
            lab.world.nodes[task.total[0]].version = Version(2, 19, 5)

    lab.fault = upgrade_at_start
    summary = await of_task_alone(lab.service, lab.cluster, await lab.drive())
    assert "running opensearch 2.19.5" in str(summary.sentence)
    assert "is still down" not in str(summary.detail)
