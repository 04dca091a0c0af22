"""A simulated operator who performs the host steps of a manual upgrade."""

from __future__ import annotations

from shardlift.model import (
    Node,
    Policy,
    Task,
    TaskStatus,
    WaitKind,
)
from tests.support.clusters.worlds import NEW, Lab

BY_HAND = Policy(by_hand=True)


class Person:
    """A simulated operator who performs the host steps that a task requests."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.hosts = lab.service.backend.hosts(lab.cluster)

    def node(self, name: str) -> Node:
        return self.lab.cluster.node(name)

    async def stop(self, name: str) -> None:
        await self.hosts.stop(self.node(name), timeout_s=60)

    async def start(self, name: str) -> None:
        await self.hosts.start(self.node(name))

    async def upgrade(self, name: str) -> None:
        await self.stop(name)
        await self.lab.clock.sleep(20)
        await self.hosts.switch(self.node(name), NEW, key="by hand", fresh_data=False)
        await self.start(name)

    async def work(self, task: Task, nodes: int = 4) -> None:
        """Perform each manual step that the task requests, until it ends or has upgraded the given number of nodes."""
        begun_s = self.lab.clock.elapsed_s()
        while (now := await self.lab.task(task)).status is TaskStatus.RUNNING and len(now.completed) < nodes:
            if now.waits is not None and now.waits.kind is WaitKind.HOST and now.waits.evidence["todo"]:
                name = now.waits.evidence["node"]
                if str(self.lab.world.nodes[name].version) != str(NEW.version):
                    await self.upgrade(name)
            assert self.lab.clock.elapsed_s() - begun_s < 36_000, now.blocked_by
            await self.lab.clock.sleep(3)
