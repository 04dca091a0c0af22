"""A simulated operator who performs the host steps of a manual upgrade."""

from shardlift.model import (
    Node,
    Policy,
    SubStep,
    Task,
    TaskStatus,
    Wait,
    WaitKind,
)
from shardlift.model.sub_step import STOPPING
from tests.support.clusters.worlds import NEW, SimulationLab

MANUAL_POLICY = Policy(by_hand=True)


async def wait_for_stop_prompt(lab: SimulationLab, task: Task, node: str) -> Task:
    """Wait until the task asks the operator to stop the node and work on its host. Return the task."""
    return await lab.wait_until_blocked(
        task, WaitKind.HOST, step=SubStep.NODE_SHUTDOWN, where=lambda wait: _has_instruction(wait, node)
    )


async def wait_for_rejoin_prompt(lab: SimulationLab, task: Task, node: str, *, came_back_as: str | None = None) -> Task:
    """Wait until the task asks the operator to start the node with the target version. Return the task.

    `came_back_as`: the wrong release that the node has rejoined with, or None if it is still down.
    """
    return await lab.wait_until_blocked(
        task,
        WaitKind.HOST,
        step=SubStep.NODE_START,
        where=lambda wait: _has_instruction(wait, node) and wait.evidence.get("came_back_as") == came_back_as,
    )


async def wait_for_problem(lab: SimulationLab, task: Task, subject: str) -> Wait:
    """Wait until the task asks the operator to fix a problem with the given node name or address. Return the wait."""
    blocked = await lab.wait_until_blocked(
        task, WaitKind.HOST, where=lambda wait: subject in str(wait.evidence.get("problem", ""))
    )
    assert blocked.waits is not None
    return blocked.waits


async def wait_for_stop_command_exit(lab: SimulationLab, task: Task) -> Task:
    """Wait until the host command's `stop` action has exited, but the node is still a member. Return the task."""
    # While the command runs, the evidence also has its deadline.
    return await lab.wait_until_blocked(
        task, WaitKind.OTHER, step=SubStep.NODE_SHUTDOWN, where=lambda wait: wait.evidence == {STOPPING: True}
    )


def _has_instruction(wait: Wait, node: str) -> bool:
    return wait.evidence["node"] == node and bool(wait.evidence["todo"])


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
        await self.hosts.switch_image(self.get_node(name), NEW, task_id="by hand", fresh_data=False)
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
