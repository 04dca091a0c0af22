"""Inspection of half-upgraded nodes when a task resumes.

This module determines whether each node is running, and who started it. An operator who finds a node down is likely to
start it, even if the task stopped it on purpose. Shardlift must then stop it again with all the usual safeguards,
because the node may hold shard copies, be the elected master, or serve clients. Its sub-steps up to the shutdown are
therefore reset in a single journal write. Later sub-steps keep their state.

If the operator has finished the node's upgrade manually, so that it is in the cluster and matches the plan, it is left
running. The safeguards are skipped for a half-upgraded node that is down or outside the cluster. Such a node does not
need them, and may be unable to join.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import structlog

from shardlift.engine.protocol import Engine
from shardlift.execution.context import StepResult
from shardlift.execution.last_step import Rows
from shardlift.execution.nodes.missing_plugins import find_missing_plugins
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.protocol import Driver, Hosts, Provisioner
from shardlift.model import ALLOCATION_ENABLE, Cluster, Image, NodePlan, ObservedNode, StepStatus, SubStep
from shardlift.store.journal import Journal

_log = structlog.get_logger(__name__)
# The safety check records these for the node that will stop. The rejoin uses them to recognize the new process.
_IDENTITY = ("ephemeral_id", "node_id", "version")


def extract_node_identity(evidence: Mapping[str, object]) -> dict[str, object]:
    """Return the evidence fields that identify the node's process.

    A sub-step that is skipped must copy these fields into its result.
    """
    return {key: evidence[key] for key in _IDENTITY if key in evidence}


@dataclass(frozen=True, slots=True)
class ResumeState:
    """Reconciles the recorded sub-steps with the actual state of the nodes.

    Sub-steps that have to run again are reset both in memory and in the journal. `manually_finished` contains the nodes
    that an operator finished manually, as detected by `split_batch`.
    """

    task_id: str
    cluster: Cluster
    hosts: Hosts
    engine: Engine
    journal: Journal
    rows: Rows
    image: Image
    is_operator_managed: bool
    manually_finished: set[str] = field(default_factory=set)

    def has_replacement_started(self, name: str) -> bool:
        """Return whether Shardlift has started changing the node. If so, an abort waits until the node is done."""
        return self.rows[name, SubStep.NODE_REPLACEMENT].begin is not None

    def is_batch_unstarted(self, batch: tuple[NodePlan, ...]) -> bool:
        """Return whether no sub-step has started for any node of the batch."""
        waiting = all(self.rows[plan.name, step].status is StepStatus.WAITING for plan in batch for step in SubStep)
        return waiting and not any(self.has_replacement_started(plan.name) for plan in batch)

    async def is_node_running(self, name: str) -> bool:
        return await self.hosts.find_process(self.cluster.get_node(name)) is not None

    async def is_stopped_externally(self, name: str) -> bool:
        """Return whether an operator has already stopped the node, possibly while Shardlift was not running."""
        if name in self.manually_finished:
            return True
        known = self.rows[name, SubStep.SAFETY_CHECK].evidence.get("ephemeral_id")
        if not self.is_operator_managed or known is None:
            return False
        return not (await self.engine.fetch_members()).has_process(known)

    async def split_batch(self, batch: tuple[NodePlan, ...]) -> tuple[tuple[NodePlan, ...], ...]:
        """Split the batch into the nodes that are down and the nodes that are running, in that order.

        Nodes that are down are handled first. A retry may come hours after the failure, so their state is checked
        again.
        """
        if self.is_batch_unstarted(batch):
            return (batch,)
        self.manually_finished.update([plan.name for plan in batch if await self._is_completed_manually(plan)])
        await self._reset_steps_of_restarted_nodes(batch)
        if len(batch) == 1:
            return (batch,)
        down = [
            plan
            for plan in batch
            if self._is_step_done(plan.name, SubStep.NODE_SHUTDOWN) or not await self.is_node_running(plan.name)
        ]
        up = [plan for plan in batch if plan not in down]
        return tuple(tuple(group) for group in (down, up) if group)

    async def find_result_if_step_skippable(self, name: str, step: SubStep) -> StepResult | None:
        """Return the result to record if the sub-step can be skipped, or None if it has to run.

        The shutdown and the replacement are skipped for a node that an operator finished manually.

        The sub-steps that make a stop safe are skipped for a half-upgraded node that is down or not in the cluster.
        The shutdown sub-step always repeats its own checks. Raises EngineError.
        """
        if name in self.manually_finished and step in {SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT}:
            return StepResult(
                "Not needed: the node was started outside Shardlift, and is in the cluster with the planned version."
            )
        if step >= SubStep.CONFIGURATION_BACKUP or not self.has_replacement_started(name):
            return None
        if await self.is_node_running(name) and name in await self.engine.fetch_members():
            return None
        return StepResult(
            "Not needed: the node is partially upgraded, and is down or not in the cluster.",
            extract_node_identity(self.rows[name, step].evidence),
        )

    def get_alternative_remedy(self, name: str, step: SubStep) -> str:
        """Return additional advice for a half-upgraded node that cannot be stopped again.

        This applies to a node that someone started manually during its upgrade. In all other cases, the result is an
        empty string.
        """
        if step > SubStep.NODE_SHUTDOWN or not self.has_replacement_started(name):
            return ""
        return (
            "; or stop the node, which was started while it was partially upgraded, and try again: Shardlift then "
            "continues its upgrade, and data that only this node holds is unavailable until it rejoins"
        )

    async def _is_completed_manually(self, plan: NodePlan) -> bool:
        """Return whether an operator has finished the work on the node manually.

        This is the case if the node was started after its shutdown, and none of the remaining sub-steps require it to
        be stopped.
        """
        name = plan.name
        hosts = self.hosts
        stopped = self.rows[name, SubStep.NODE_SHUTDOWN].status in {StepStatus.RUNNING, StepStatus.SUCCESS}
        if self.is_operator_managed or not isinstance(hosts, Driver) or not stopped:
            return False
        if self._is_step_done(name, SubStep.PLUGIN_INSTALLATION) or not await self.is_node_running(name):
            return False
        member = await self.engine.fetch_node(name)
        if member is None or not self._is_node_in_planned_state(plan, member):
            return False
        # Check the running node rather than the host's files, because an engine loads plugins only at startup.
        missing = find_missing_plugins(
            self.rows[name, SubStep.CONFIGURATION_BACKUP].evidence, self.image, member.plugins
        )
        return not missing and await self._has_finished_host_operations(plan, hosts)

    async def _has_finished_host_operations(self, plan: NodePlan, hosts: Driver) -> bool:
        """Return whether all host operations that require a stopped node are complete."""
        name = plan.name
        node = self.cluster.get_node(plan.name)
        upgrades = node.image_id != self.image.id
        if upgrades and await hosts.fetch_image_id(node) != self.image.id:  # a half-installed package has no image
            return False
        # Shardlift writes the whole configuration of its own nodes, and only while they are stopped.
        if isinstance(hosts, Provisioner) and (upgrades or plan.fresh_data or plan.to_zone):
            return self._is_step_done(name, SubStep.CONFIGURATION_RESTORATION)
        policy = (await self.journal.load_control_state(self.task_id)).policy
        if self._is_step_done(name, SubStep.NODE_REPLACEMENT) or not (policy.script or policy.reboot):
            return True
        return await hosts.is_host_maintenance_done(
            node, task_id=self.task_id, script=bool(policy.script), reboot=policy.reboot
        )

    def _is_node_in_planned_state(self, plan: NodePlan, member: ObservedNode) -> bool:
        """Return whether the node is a new process with the planned version, zone and data directory."""
        before = self.rows[plan.name, SubStep.SAFETY_CHECK].evidence
        if member.ephemeral_id == before.get("ephemeral_id"):
            return False
        if (member.engine, member.version) != (self.image.engine, self.image.version):
            return False
        if plan.to_zone and plan.to_zone not in member.attributes.values():
            return False
        if plan.host is not None:
            return self.cluster.get_node(plan.name).address == plan.host.address
        if not plan.fresh_data or self._is_step_done(plan.name, SubStep.NODE_REPLACEMENT):
            return True
        return member.id != before.get("node_id", member.id)  # an empty data directory gives a node a new ID

    async def _reset_steps_of_restarted_nodes(self, batch: tuple[NodePlan, ...]) -> None:
        """Reopen the sub-steps of nodes that were started externally after Shardlift had stopped them.

        The batch's other running nodes are reopened too, because their check results are equally outdated.
        """
        unfinished = [
            plan.name
            for plan in batch
            if plan.name not in self.manually_finished
            and not all(self._is_step_done(plan.name, step) for step in range(SubStep.NODE_START))
        ]
        started = [
            name
            for name in unfinished
            if self._is_step_done(name, SubStep.NODE_SHUTDOWN) and await self.is_node_running(name)
        ]
        if started and self.is_operator_managed:  # the host work is complete, unless the old version is running again
            target = self.image.engine, self.image.version
            members = [await self.engine.fetch_node(name) for name in started]
            done = {member.name for member in members if member and (member.engine, member.version) == target}
            started = [name for name in started if name not in done]
        if not started:
            return
        running = [name for name in unfinished if name in started or await self.is_node_running(name)]
        _log.info("partially upgraded nodes were started, stopping them again", task=self.task_id, nodes=started)
        await self.reopen_steps(running, batch)

    async def reopen_steps(self, running: list[str], batch: tuple[NodePlan, ...]) -> None:
        """Reset the sub-steps up to the shutdown for these running nodes of the batch."""
        if len(running) == len(batch):  # let their replicas recover, or the safety check would time out
            await UndoLog(self.journal, self.engine, self.task_id).revert_changes(key=ALLOCATION_ENABLE)
        await self.journal.reopen_steps(self.task_id, running, last=SubStep.NODE_SHUTDOWN)
        for name in running:
            for step in SubStep:
                row = self.rows[name, step]
                if step <= SubStep.NODE_SHUTDOWN or row.status is StepStatus.RUNNING:
                    self.rows[name, step] = replace(row, status=StepStatus.WAITING, end=None, progress={})

    def _is_step_done(self, name: str, step: int) -> bool:
        return self.rows[name, step].status is StepStatus.SUCCESS
