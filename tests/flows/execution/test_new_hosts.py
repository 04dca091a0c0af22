"""Tests for moving a node to a new host while keeping its ID and name."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from types import SimpleNamespace

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.nodes.way_back import go_back
from shardlift.model import (
    NewHost,
    NodeSeen,
    Policy,
    ShardCopy,
    StepStatus,
    Strategy,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
)
from shardlift.model.requests import Intent, ReplaceRequest
from tests.support.clusters.worlds import OLD, Crash, Lab, once

VIRTUAL_TIME = True
_WORK = ("move in", "backup", "stop", "follow", "restore", "start", "move out", "settle in")


def move(lab: Lab, **more: object) -> ReplaceRequest:
    return ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id, host="spare", **more)  # type: ignore[arg-type]


async def address(lab: Lab) -> tuple[str, str]:
    """Return the node's address as stored in the database and as the node itself reports it."""
    node = (await lab.service.cluster(lab.cluster.id)).nodes[1]
    return node.address, lab.world.nodes[node.name].address


@pytest.mark.parametrize("migrate_data", [True, False])
async def test_a_node_moves_with_all_that_makes_it(lab: Lab, migrate_data: bool) -> None:
    task = await lab.service.move(move(lab, migrate_data=migrate_data))
    lab.world.write_every(5)
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    name = task.total[0]
    assert sorted(what for what, node in lab.world.effects if node == name) == sorted(_WORK)
    host = task.plan.nodes[0].host
    assert host is not None
    assert await address(lab) == (host.address, host.address)
    assert (host.name, host.source) == ("spare", lab.cluster.nodes[1].address)
    assert (lab.world.failed_writes, lab.world.persistent) == (0, {})


async def test_a_crash_at_any_point_repeats_nothing(lab: Lab) -> None:
    task = await lab.service.move(move(lab))
    await lab.crash_everywhere(task.id)
    lab.assert_no_work_twice()
    assert len({*await address(lab)}) == 1


async def test_a_node_that_does_not_start_there_returns_to_its_old_host(lab: Lab) -> None:
    task = await lab.service.move(move(lab))
    name, old = task.total[0], lab.cluster.nodes[1].address
    begins = once(lab_event("begun", name, SubStep.NODE_START), DriverError("no Java there"))
    done = await lab.drive(begins)
    assert done.status is TaskStatus.FAILED
    assert f"{name} is running again" in (done.fail_message or "")
    assert await address(lab) == (old, old)
    await lab.service.retry(task.id)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert (await address(lab))[0] != old


async def test_a_node_that_has_joined_under_another_name_is_not_stopped(lab: Lab) -> None:
    """The node may already hold the only copy of a new index."""
    task = await lab.service.move(move(lab))
    name, host = task.total[0], task.plan.nodes[0].host

    class Renamed:
        def __getattr__(self, verb: str) -> object:
            return getattr(engine, verb)

        async def nodes(self) -> list[NodeSeen]:
            return [replace(one, name="spare") if one.name == name else one for one in await engine.nodes()]

        async def shards(self) -> list[ShardCopy]:
            return [replace(one, node="spare") if one.node == name else one for one in await engine.shards()]

    assert (await lab.drive()).status is TaskStatus.SUCCESS
    cluster = await lab.service.cluster(lab.cluster.id)
    engine, effects = lab.service.backend.engine(cluster), [*lab.world.effects]
    ctx = SimpleNamespace(
        engine=Renamed(), node=cluster.node(name), plan=task.plan.nodes[0], policy=task.policy, rejects=None
    )
    assert ctx.node.address == host.address
    assert await go_back(ctx, SubStep.CLUSTER_REJOIN) is None
    assert lab.world.effects == effects


async def two_move(lab: Lab) -> Task:
    hosts = {node.name: f"spare-{at}" for at, node in enumerate(lab.cluster.nodes[:2])}
    intent = Intent(kind=TaskKind.REPLACING, strategy=Strategy.DRAIN, chosen=frozenset(hosts), hosts=hosts)
    return await lab.service.admission.admit(lab.cluster, OLD, intent)


def fail_to_prepare(lab: Lab, names: Collection[str]) -> None:
    def fault(_when: str, what: str, where: str) -> None:
        if what == "host.move in" and where in names:
            raise DriverError(f"no room for {where}")

    lab.fault = fault


@pytest.mark.parametrize("first", [0, 1])
async def test_all_new_hosts_fail_at_once_and_each_under_its_own_node(lab: Lab, first: int) -> None:
    task = await two_move(lab)
    fail_to_prepare(lab, task.total[first:])
    failed = await lab.drive()
    begun = {(row.node, row.status, row.desc) for row in failed.steps if row.begin}
    assert begun == {(name, StepStatus.FAILED, f"no room for {name}") for name in task.total[first:]}
    assert all(name in (failed.fail_message or "") for name in task.total[first:])
    fail_to_prepare(lab, ())
    await lab.service.retry(task.id)
    with pytest.raises(Crash):
        await lab.drive(once(lab_event("begun", task.total[0], SubStep.NODE_SHUTDOWN), Crash()))
    assert (await lab.service.store.task(task.id)).current == task.total[:1]
    assert (await lab.drive()).status is TaskStatus.SUCCESS


def lab_event(what: str, node: str, order: int):  # type: ignore[no-untyped-def]
    from shardlift.execution.executor import Event  # noqa: PLC0415

    return Event(what, node, SubStep(order))


async def test_a_disk_that_is_too_small_is_refused(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = lab.service.backend.hosts(lab.cluster)
    found = await hosts.survey(lab.cluster.nodes[1], "spare")

    async def small(_node: object, _host: str) -> NewHost:
        return replace(found, free_bytes=1)

    monkeypatch.setattr(hosts, "survey", small)
    with pytest.raises(RefusedError) as refused:
        await lab.service.move(move(lab))
    assert [finding.rule for finding in refused.value.findings] == ["empty_disk_room"]


async def test_a_person_moves_a_node(lab: Lab) -> None:
    task = await lab.service.move(move(lab, policy=Policy(by_hand=True)))
    hosts, node = lab.service.backend.hosts(lab.cluster), lab.cluster.nodes[1]
    async with lab.driven() as driving:
        waits = (await lab.until_blocked(task, f"on {node.name}")).waits
        assert waits is not None
        assert "on spare, with the node's name, settings" in waits.evidence["todo"]
        await hosts.stop(node, timeout_s=60)
        await lab.clock.sleep(60)
        await hosts.start(replace(node, address="127.77.9.9"))
        done = await driving
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert await address(lab) == ("127.77.9.9", "127.77.9.9")
