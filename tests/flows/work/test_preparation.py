"""Tests for host preparation, which runs after the rules have passed.

If the client cannot wait for the preparation, it becomes the first stage of the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import timedelta

import pytest
from sqlalchemy.exc import IntegrityError

from shardlift.errors import DriverError, RefusedError, ShardliftError
from shardlift.hosts.activity import doing
from shardlift.hosts.protocol import Hosts
from shardlift.model import (
    Cluster,
    HostReport,
    Image,
    Installed,
    Node,
    Policy,
    Rehearsal,
    StepStatus,
    Strategy,
    Task,
    TaskStatus,
    UpgradePathStatus,
    WaitKind,
)
from shardlift.model.requests import RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.server.css.documents import UpgradeDetailInfo
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.build import sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.store.journal import Journal
from shardlift.work.admission import Patience
from tests.support.clusters.worlds import NEW, OLD, Lab

VIRTUAL_TIME = True
OLDER = sim_image("1.3.20")


class SlowHosts(SimDriver):
    """A simulated driver whose downloads take 40 s, and whose rehearsals and pre-restart inspections take 180 s."""

    inspects, prepares_at_once = True, False
    calls: list[str]
    starts = downloads = True

    async def prepare(self, image: Image) -> None:
        if not await self.image_ready(image):
            self.calls.append("download")
            await asyncio.sleep(40)
            if not self.downloads:
                raise DriverError("the digest is wrong", remedy="download it again")
        await super().prepare(image)

    async def inspect(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        rehearsal = None
        if rehearse is not None:
            await self._slowly(nodes, "rehearses")
            rehearsal = Rehearsal(self.starts, "" if self.starts else "Unrecognized VM option")
        installed = Installed("archive", "opensearch", "2.19.4", "installed")
        return {node.name: HostReport(installed, enabled=True, home=node.name, rehearsal=rehearsal) for node in nodes}

    async def inspect_start(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        await self._slowly(nodes, "reads")
        return {}

    async def _slowly(self, nodes: Collection[Node], what: str) -> None:
        with doing(next(iter(nodes)).name, what):
            await asyncio.sleep(180)
        self.calls.append(what)

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        self.calls.append("tidy")


class OnSlowHosts(SimBackend):
    slow: SlowHosts

    def hosts(self, cluster: Cluster) -> Hosts:
        return self.slow


@pytest.fixture
async def slow(lab: Lab) -> Lab:
    backend = OnSlowHosts(lab.world, (OLDER, OLD, NEW), lab._interceptor)
    backend.slow = SlowHosts(lab.world, lab._interceptor)
    backend.slow.calls = []
    return replace(lab, service=Service(lab.service.store.database, backend, lab.service.settings, lab.clock, "test:1"))


def hosts_of(lab: Lab) -> SlowHosts:
    return lab.service.backend.slow


async def impatiently(lab: Lab, patience: Patience | None = None) -> Task:
    return await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id), patience=patience or Patience(50))


async def test_a_rule_refuses_before_any_host_is_asked(slow: Lab) -> None:
    slow.world.persistent["cluster.blocks.read_only"] = "true"
    with pytest.raises(RefusedError):
        await slow.submit()
    assert hosts_of(slow).calls == []


async def test_a_patient_request_prepares_the_hosts_and_sees_the_cluster_as_it_is_afterwards(slow: Lab) -> None:
    slow.world.at(100, lambda: slow.world.put_cluster_setting("persistent", "cluster.blocks.read_only", "true") or "")
    with pytest.raises(RefusedError):
        await slow.submit()
    assert hosts_of(slow).calls == ["download", "rehearses", "tidy"]
    slow.world.persistent.clear()
    assert (await slow.submit()).to_prepare is None


@pytest.mark.databases
async def test_an_impatient_request_gets_a_task_that_prepares_and_says_so(slow: Lab) -> None:
    begun_s = slow.clock.elapsed_s()
    task = await impatiently(slow, Patience(0.5))
    assert (task.status, task.waits.kind) == (TaskStatus.RUNNING, WaitKind.PREPARE)
    assert slow.clock.elapsed_s() - begun_s < 40, "virtual time: it has not waited for the download"
    async with slow.driven() as driving:
        now = await slow.until_blocked(task, "rehearses")
        assert now.waits.evidence["hosts"] == {slow.cluster.nodes[0].name: "rehearses"}
        assert {row.status for row in now.steps} == {StepStatus.WAITING}
        assert "Waiting for its hosts to be prepared (" in UpgradeDetailInfo.of(now, NEW).current_node_detail[0].desc
        assert (slow.world.effects, slow.world.persistent) == ([], {})
        await driving
    assert (await slow.assert_upgraded(task.id)).to_prepare is None


async def test_a_restart_inspects_its_hosts_in_the_task_too(slow: Lab) -> None:
    task = await slow.service.move(RestartRequest(slow.cluster.id), patience=Patience(50))
    assert (task.waits.kind, hosts_of(slow).calls) == (WaitKind.PREPARE, [])
    await slow.crash_at("begun", task.total[0], 0)
    assert hosts_of(slow).calls == ["reads"]


@pytest.mark.parametrize(("broken", "words"), [("starts", "target_starts"), ("downloads", "the digest is wrong")])
async def test_a_preparation_that_fails_later_is_a_failed_task_and_a_retry_prepares_again(
    slow: Lab, broken: str, words: str
) -> None:
    setattr(hosts_of(slow), broken, False)
    task = await impatiently(slow, Patience(10))
    failed = await slow.drive()
    first = failed.steps_of(task.total[0])[0]
    assert (failed.status, first.status, words in first.desc) == (TaskStatus.FAILED, StepStatus.FAILED, True)
    assert slow.world.effects == []
    await slow.service.retry(task.id)
    assert (await slow.drive()).status is TaskStatus.FAILED
    setattr(hosts_of(slow), broken, True)
    await slow.service.retry(task.id)
    await slow.finish(task)


async def test_an_abort_ends_the_preparation_and_tidies_the_hosts(slow: Lab) -> None:
    task = await impatiently(slow)
    async with slow.driven() as driving:
        await slow.until_blocked(task, "rehearses")
        await slow.service.abort(task.id)
        assert (await driving).status is TaskStatus.FAILED
    assert (hosts_of(slow).calls, slow.world.effects) == (["download", "tidy"], [])


@pytest.mark.parametrize("seconds", [50, 500])
async def test_a_client_that_has_left_starts_no_task(slow: Lab, seconds: float) -> None:
    async def gone() -> bool:
        return True

    with pytest.raises(ShardliftError, match="the client disconnected"):
        await impatiently(slow, Patience(seconds, gone))
    assert ((await slow.service.tasks(slow.cluster.id)).total, hosts_of(slow).calls[-1]) == (0, "tidy")


@pytest.mark.databases
async def test_the_database_lets_no_process_begin_a_task_before_its_hosts_are_prepared(slow: Lab) -> None:
    """An older release does not know about preparation, but marks a task as active before it changes anything."""
    task = await impatiently(slow, Patience(0.5))
    async with slow.service.leases.held(slow.cluster.id) as lease:
        with pytest.raises(IntegrityError):
            await Journal(slow.service.store.database, lease).mark_active(task.id)


def young(lab: Lab) -> None:
    """Set the indices' creation version so that every release in the test can open them."""
    for index in lab.world.indices.values():
        index.created_on = OLD.version


@pytest.mark.lab(images=(OLDER, OLD, NEW), runs=OLDER)
async def test_each_hop_has_all_options_of_the_request(slow: Lab) -> None:
    young(slow)
    request = UpgradeRequest(
        slow.cluster.id, NEW.id, Strategy.IN_PLACE, agency="ours", policy=Policy(canary=True), rehearse=False
    )
    await slow.service.upgrades.start(request, kind=UpgradeKind.PATH)
    for _ in range(2):
        task = (await slow.service.tasks(slow.cluster.id)).items[0]
        assert (task.agency, task.policy, task.strategy) == ("ours", request.policy, Strategy.IN_PLACE)
        await slow.service.approve(task.id)
        await slow.drive()
        await slow.advance()
    assert (await slow.service.upgrade_paths.newest(slow.cluster)).status is UpgradePathStatus.SUCCESS
    assert "rehearses" not in hosts_of(slow).calls


async def test_a_path_shows_its_preparation_and_does_not_repeat_a_failed_rehearsal_at_once(slow: Lab) -> None:
    paths = slow.service.upgrade_paths
    hosts_of(slow).starts = False
    await slow.service.upgrades.queue([UpgradeRequest(slow.cluster.id, NEW.id)])
    async with slow.working():
        await slow.clock.sleep(100)
        assert (await paths.newest(slow.cluster)).waits.kind is WaitKind.PREPARE
        await slow.clock.sleep(400)
    path = await paths.newest(slow.cluster)
    assert (path.waits.rules, hosts_of(slow).calls) == (("target_starts",), ["download", "rehearses", "tidy"])
    assert path.look_at - slow.clock.now() > timedelta(minutes=50)


async def test_the_check_of_a_path_rehearses_its_first_hop_only_on_request(slow: Lab) -> None:
    young(slow)
    hosts_of(slow).starts = False
    request = UpgradeRequest(slow.cluster.id, NEW.id)
    assert (await slow.service.upgrades.check(request, kind=UpgradeKind.PATH)).blocking == ()
    rehearsed = await slow.service.upgrades.check(replace(request, rehearse=True), kind=UpgradeKind.PATH)
    assert {one.rule for one in rehearsed.blocking} == {"target_starts"}
