"""Tests for rejecting a canary, which reverts to its old version and rejoins the cluster empty.

Until then, it receives no shards and no client traffic.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import Event
from shardlift.model import (
    EXCLUDE_NAME,
    EngineKind,
    Image,
    Policy,
    Strategy,
    SubStep,
    Task,
    TaskStatus,
    UpgradePathStatus,
    WaitAction,
    WaitKind,
)
from shardlift.model.requests import PolicyChange, RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.simulator import membership
from shardlift.simulator.build import sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.parts import IndexSpec
from shardlift.store.rejection import request_rejection
from shardlift.store.store import set_policy
from tests.support.clusters.worlds import NEW, OLD, Lab, once, open_lab
from tests.support.tasks.canaries import CANARY, HOOK, assert_taken_back, is_kept_out, until_it_waits, waiting
from tests.support.tasks.manual_upgrades import Person

VIRTUAL_TIME = True


async def test_a_rejected_master_hands_over_and_joins_empty(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN, policy=CANARY)
    canary = lab.world.nodes[task.total[0]]
    lab.world.write_every(5)
    async with lab.driven() as driving:
        assert WaitAction.REJECT in (await lab.until_blocked(task, f"task reject {task.id}")).waits.actions
        lab.world.elected, doubted_id = canary.name, canary.node_id
        membership.reconfigure(lab.world)
        lab.world.create_index(IndexSpec("meanwhile", 2, 1))
        rejected = await lab.service.reject(task.id)
        assert (rejected.rejected, rejected.waits) == (True, None)
        await driving
    rejection = await assert_taken_back(lab, task)
    assert rejection.steps[SubStep.MASTER_HANDOVER].desc.startswith("The node was the elected master")
    assert (canary.node_id != doubted_id, canary.node_id in lab.world.voters) == (True, True)
    assert (bool(lab.world.placed_on(canary.name)), lab.world.failed_writes) == (True, 0)
    for repeated in (task, rejection):
        await lab.service.reject(repeated.id)
    assert (await lab.service.tasks(lab.cluster.id)).total == 2
    with pytest.raises(RefusedError, match="cannot be retried: an operator rejected its canary"):
        await lab.service.retry(task.id)
    assert (await lab.submit()).total == task.total, "a new upgrade begins with the same node"


async def test_a_crash_at_each_point_keeps_shards_and_clients_away_from_the_new_version(lab: Lab) -> None:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    task = await waiting(lab)
    canary, before = lab.world.nodes[task.total[0]], len(lab.world.effects)
    await lab.service.reject(task.id)  # no process is running the task now
    await lab.crash_at("begun", canary.name, 0)
    drive = lab.drive

    async def watched(observer: Callable[[Event], None]) -> Task:
        if canary.version == NEW.version:
            assert (is_kept_out(lab, canary.name), lab.world.without_clients) == (True, {canary.name})
        return await drive(observer)

    lab.drive = watched
    met, _ = await lab.crash_everywhere(task.rejection_id)
    assert {Event("acted", canary.name, step) for step in SubStep} <= met
    await drive()
    await assert_taken_back(lab, task)
    assert set(Counter(lab.world.effects[before:]).values()) == {1}, "no work on the host was done twice"


async def test_the_first_of_two_answers_counts(lab: Lab) -> None:
    task = await waiting(lab)
    answers = lab.service.reject(task.id), lab.service.approve(task.id)
    ends = await asyncio.gather(*answers, return_exceptions=True)
    now = await lab.task(task)
    assert [isinstance(end, RefusedError) for end in ends] == [not now.rejected, not now.approved]
    assert now.rejected != now.approved
    assert await request_rejection(lab.service.store.database, task.id) is now.rejected


async def test_a_rejection_ends_a_pause_and_no_later_approval_counts(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        await lab.service.pause(task.id)
        await driving
    await lab.service.reject(task.id)
    for late in (lab.service.approve(task.id), lab.service.set_policy(task.id, PolicyChange(canary=False))):
        with pytest.raises(RefusedError, match="an operator rejected its canary"):
            await late
    for late in ({"approved": True}, {"paused": True}):  # requests that read the task before the rejection
        await lab.service.store.request(task.id, **late)
    resumed = await lab.service.resume(task.id)
    assert (resumed.approved, resumed.paused) == (False, False)
    await lab.drive()
    await assert_taken_back(lab, task)


async def test_an_abort_overtakes_a_rejection_that_has_not_begun(lab: Lab) -> None:
    task = await waiting(lab)
    await lab.service.reject(task.id)
    await lab.service.abort(task.id)
    ended = await lab.drive()
    assert (ended.id, ended.status, ended.rejected) == (task.id, TaskStatus.PARTIAL_FAILED, False)


async def test_each_refusal_has_its_reason_and_changes_nothing(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refused(words: str) -> None:
        with pytest.raises(RefusedError, match=words) as error:
            await lab.service.reject(task.id)
        assert (bool(error.value.remedy), (await lab.task(task)).rejected) == (True, False)

    async def gone(_image: Image) -> None:
        raise DriverError("no source has it", remedy="add one")

    for policy, words in ((Policy(), "has no canary to reject"), (CANARY, "has no old version to revert to")):
        task = await lab.service.move(RestartRequest(lab.cluster.id, "role", "all", policy=policy))
        await refused(words)
        await lab.service.abort(task.id)
        await lab.drive()
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    await refused("is not waiting for approval yet")
    await until_it_waits(lab, task)
    canary, other = (lab.world.nodes[name] for name in task.total[:2])
    with monkeypatch.context() as patch:
        patch.setattr(lab.service.backend.hosts(lab.cluster), "prepare", gone)
        await refused(f"its host cannot restore {OLD.reference}: no source has it")
    other.version = NEW.version
    await refused(f"3.4.0 is also running on {other.name}")
    other.version = OLD.version
    lab.world.kill_node(other.name)
    await lab.clock.sleep(10)
    await refused(f"the master-eligible node {other.name} is not in the cluster")
    lab.world.start(other)
    await lab.clock.sleep(120)
    lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
    lab.world.create_index(IndexSpec("everywhere", 1, 2))
    await lab.clock.sleep(60)
    await refused(f"canary {canary.name} cannot be rejected: the canary holds 1 shard copy")
    await lab.service.approve(task.id)
    await refused("it has already been approved")


async def test_a_half_upgraded_cluster_is_not_offered_a_rejection(lab: Lab) -> None:
    *old, new = lab.cluster.nodes
    upgraded = lab.world.nodes[new.name]
    upgraded.version, upgraded.image_id = NEW.version, NEW.id
    await lab.service.store.replace_cluster(replace(lab.cluster, nodes=(*old, replace(new, image_id=NEW.id))))
    task = await waiting(lab)
    assert task.waits.actions == (WaitAction.APPROVE,)
    with pytest.raises(RefusedError):
        await lab.service.reject(task.id)


@pytest.mark.parametrize("change", ["a node is upgraded by hand", "the canary gets a shard"])
async def test_the_offer_to_reject_follows_the_cluster(lab: Lab, change: str) -> None:
    task = await waiting(lab)
    assert WaitAction.REJECT in task.waits.actions
    if change == "a node is upgraded by hand":
        lab.world.nodes[task.total[1]].version = NEW.version
    else:
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
        lab.world.create_index(IndexSpec("everywhere", 1, 2))
        lab.world.put_index_setting("everywhere", "index.routing.allocation.require._name", task.total[0])
        await lab.clock.sleep(600)
    async with lab.driven():
        await lab.clock.sleep(60)
        assert (await lab.task(task)).waits.actions == (WaitAction.APPROVE,)


async def test_a_canary_is_not_emptied_while_a_closed_index_may_be_on_its_disk(lab: Lab) -> None:
    """An index that was closed before Elasticsearch 7.2 is missing from the routing table, and is never evacuated."""
    task = await waiting(lab)
    lab.world.indices["shut"] = replace(lab.world.indices["index-0"], name="shut", closed=True)
    with pytest.raises(RefusedError, match="closed index shut") as refused:
        await lab.service.reject(task.id)
    assert "POST shut/_open" in refused.value.remedy
    del lab.world.indices["shut"]
    lab.world.indices["index-0"].closed = True  # newer releases keep a closed index in the routing table
    await lab.service.reject(task.id)


async def test_it_waits_before_the_stop_while_a_master_is_away(lab: Lab) -> None:
    task = await waiting(lab)
    canary, other = (lab.world.nodes[name] for name in task.total[:2])
    await lab.service.reject(task.id)
    rejection = await lab.crash_at("begun", canary.name, SubStep.NODE_SHUTDOWN)
    lab.world.kill_node(other.name)
    async with lab.driven() as driving:
        await lab.until_blocked(rejection, f"{other.name} is not in the cluster")
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, "")
        await lab.clock.sleep(3)
        assert lab.world.persistent[EXCLUDE_NAME] == canary.name
        await lab.clock.sleep(30)
        assert (canary.up, canary.version, is_kept_out(lab, canary.name)) == (True, NEW.version, True)
        lab.world.start(other)
        await driving
    await assert_taken_back(lab, task)


@pytest.mark.parametrize("then", ["retry", "abort"])
async def test_after_a_failure_the_canary_stays_out_until_an_operator_decides(lab: Lab, then: str) -> None:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    task = await waiting(lab)
    canary = task.total[0]
    await lab.service.reject(task.id)
    failed = await lab.drive(once(Event("begun", canary, SubStep.CONFIGURATION_BACKUP), DriverError("a disk is full")))
    assert (failed.status, "is excluded from shard allocation" in failed.fail_message) == (TaskStatus.FAILED, True)
    await lab.clock.sleep(600)
    assert (lab.world.persistent, lab.world.without_clients) == ({EXCLUDE_NAME: canary}, {canary})
    assert (is_kept_out(lab, canary), await lab.service.leases.claimable()) == (True, ())
    await getattr(lab.service, then)(failed.id)
    await lab.drive()
    if then == "retry":
        await assert_taken_back(lab, task)
        return
    assert (lab.settings, lab.world.without_clients) == (({}, {}, set()), set())
    assert (await lab.service.cluster(lab.cluster.id)).node(canary).image_id == NEW.id


@pytest.mark.lab(clients=1)
async def test_a_canary_without_data_joins_empty_too(lab: Lab) -> None:
    """Even a node without shards stores metadata in its data path, which the old version refuses to load."""
    task = await waiting(lab)
    assert not lab.world.nodes[task.total[0]].holds_data
    await lab.service.reject(task.id)
    await lab.drive()
    await assert_taken_back(lab, task)


async def test_a_canary_that_has_crashed_can_be_rejected(lab: Lab) -> None:
    task = await waiting(lab)
    lab.world.kill_node(task.total[0])
    await lab.clock.sleep(10)
    await lab.service.reject(task.id)
    await lab.drive()
    await assert_taken_back(lab, task)


async def test_from_opensearch_back_to_elasticsearch(fast_home: Path) -> None:
    old, new = sim_image("7.10.2", EngineKind.ELASTICSEARCH), sim_image("1.3.20")
    async with open_lab(fast_home, images=(old, new), runs=old) as lab:
        task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, new.id, policy=CANARY))
        await lab.service.reject((await until_it_waits(lab, task)).id)
        await lab.drive()
        await assert_taken_back(lab, task, old)


async def test_by_hand_it_says_what_to_do_and_waits_for_the_old_version(lab: Lab) -> None:
    task, person = await lab.submit(policy=Policy(canary=True, by_hand=True)), Person(lab)
    canary = task.total[0]
    async with lab.driven() as driving:
        await lab.until_blocked(task, "first back up the configuration directory")
        await person.upgrade(canary)
        await lab.until_blocked(task, "approval")
        await lab.service.reject(task.id)
        while (await lab.task(task)).status is TaskStatus.RUNNING:
            await lab.clock.sleep(1)
        rejection = await lab.until_blocked(await lab.service.task(task.rejection_id), f"you: on {canary}")
        assert rejection.waits.kind is WaitKind.HOST
        assert "move only those entries" in rejection.waits.evidence["todo"]
        assert "Install opensearch:2.19.4" in rejection.waits.evidence["todo"]
        await person.stop(canary)
        await lab.clock.sleep(20)
        await person.start(canary)
        await lab.until_blocked(rejection, "rejoined running opensearch:3.4.0 instead of opensearch:2.19.4")
        assert is_kept_out(lab, canary)
        await person.stop(canary)
        await person.hosts.switch(person.node(canary), OLD, key="by hand", fresh_data=True)
        await person.start(canary)
        await driving
    await assert_taken_back(lab, task)


async def test_a_program_fetches_before_the_stop_and_gets_an_action_of_its_own(lab: Lab, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated host."""
    task, person, calls = await waiting(lab), Person(lab), tmp_path / "calls"
    program = ("/bin/sh", "-c", f'echo "$SHARDLIFT_ACTION $SHARDLIFT_VERSION" >>{calls}')
    database, canary, seen = lab.service.store.database, task.total[0], 0
    await set_policy(database, task.id, lambda policy: replace(policy, host_command=program), approved=False)
    await lab.service.reject(task.id)
    work = {
        "fetch": partial(lab.clock.sleep, 0),
        "stop": partial(person.stop, canary),
        "reject": partial(person.hosts.switch, person.node(canary), OLD, key="program", fresh_data=True),
        "start": partial(person.start, canary),
    }
    async with lab.driven() as driving:
        while not driving.done():
            lines = calls.read_text().splitlines() if calls.exists() else []
            for line in lines[seen:]:
                await work[line.split()[0]]()
            seen = len(lines)
            await lab.clock.sleep(1)
    assert lines == [f"{action} 2.19.4" for action in work]
    await assert_taken_back(lab, task)


async def test_its_upgrade_path_ends(lab: Lab) -> None:
    paths = lab.service.upgrade_paths
    await lab.service.upgrades.start(
        UpgradeRequest(lab.cluster.id, NEW.id, Strategy.IN_PLACE, policy=CANARY), kind=UpgradeKind.PATH
    )
    task = await until_it_waits(lab, (await lab.service.tasks(lab.cluster.id)).items[0])
    await lab.service.reject(task.id)
    await lab.advance()
    await assert_taken_back(lab, task)
    assert (await paths.newest(lab.cluster)).status is UpgradePathStatus.ABORTED


class Tidied(SimDriver):
    """A simulated driver that records cleanup calls, as if tasks left files on its hosts like they do over SSH."""

    inspects = True
    tidied: tuple[str, ...] = ()

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        self.tidied += (key, *hosts)


async def test_the_backup_of_the_upgrade_stays_while_the_rejection_can_be_retried(lab: Lab) -> None:
    hosts = Tidied(lab.world)
    lab.service.backend._driver = hosts
    task = await waiting(lab)
    await lab.service.reject(task.id)
    failed = await lab.drive(once(Event("begun", task.total[0], SubStep.NODE_REPLACEMENT), DriverError("dpkg fails")))
    assert (failed.status, hosts.tidied, await lab.service.leases.claimable()) == (TaskStatus.FAILED, (), ())
    await lab.service.retry(failed.id)
    await lab.drive()
    await assert_taken_back(lab, task)
    assert hosts.tidied == (task.id, failed.id)
