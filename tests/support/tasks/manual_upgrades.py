"""A simulated operator who performs the host steps of a manual upgrade."""

from __future__ import annotations

from shardlift.model import (
    Node,
    Policy,
    Task,
    TaskStatus,
    WaitKind,
)
from tests.support.clusters.worlds import NEW, SimulationLab

MANUAL_POLICY = Policy(by_hand=True)


class ManualOperator:
    """A simulated operator who performs the host steps that a task requests."""

    def __init__(self, lab: SimulationLab) -> None:
        self.lab = lab
        self.hosts = lab.service.backend.get_cluster_driver(lab.cluster)

    def get_node(self, name: str) -> Node:
        return self.lab.cluster.get_node(name)

    async def stop(self, name: str) -> None:
        await self.hosts.stop(self.get_node(name), timeout_s=60)

    async def start(self, name: str) -> None:
        await self.hosts.start(self.get_node(name))

    async def upgrade(self, name: str) -> None:
        await self.stop(name)
        await self.lab.clock.sleep(20)
        await self.hosts.switch_image(self.get_node(name), NEW, key="by hand", fresh_data=False)
        await self.start(name)

    async def follow_instructions(self, task: Task, nodes: int = 4) -> None:
        """Perform each manual step that the task requests, until it ends or has upgraded the given number of nodes."""
        started_s = self.lab.clock.elapsed_s()
        while (current := await self.lab.reload_task(task)).status is TaskStatus.RUNNING and len(
            current.completed
        ) < nodes:
            if current.waits is not None and current.waits.kind is WaitKind.HOST and current.waits.evidence["todo"]:
                name = current.waits.evidence["node"]
                if str(self.lab.world.nodes[name].version) != str(NEW.version):
                    await self.upgrade(name)
            assert self.lab.clock.elapsed_s() - started_s < 36_000, current.blocked_by
            await self.lab.clock.sleep(3)
