"""Invariants of full-cluster restarts, rollbacks and rejections, in addition to those of each task."""

import json
from datetime import datetime
from pathlib import Path

from shardlift.model import Cluster, Plan, RollbackData, Task, TaskKind, TaskStatus
from shardlift.model.abandoned_history import find_unsafe_period_start
from shardlift.simulator.entities import ShardId, SimNode
from shardlift.simulator.world import SimWorld
from shardlift.store.codec import decode_plan, from_json
from trials.invariants import Invariants
from trials.process import SimulatedProcess
from trials.recovery.scenario import RecoveryScenario, RequestedAction
from trials.virtual_time import VirtualClock

_LATEST_TASK_QUERY = "SELECT {} FROM task ORDER BY sequence DESC LIMIT 1"
_ACTIONS = {
    TaskKind.UPGRADING: RequestedAction.UPGRADE,
    TaskKind.REBOOTING: RequestedAction.RESTART,
    TaskKind.ROLLING_BACK: RequestedAction.ROLLBACK,
    TaskKind.REJECTING: RequestedAction.REJECTION,
}


class RecoveryInvariants(Invariants):
    """The invariant checker for recovery trials.

    `task_id`, `action`, `plan` and `status` describe the latest task.
    `kept`: the ID of the upgrade that has rollback data, from `Cluster.kept`.
    `requested`: all actions that the operator has requested.
    `changed`: whether a node has received the new version since the rollback data was saved.
    """

    def __init__(self, scenario: RecoveryScenario, world: SimWorld, clock: VirtualClock, database: Path) -> None:
        super().__init__(world, clock, database, str(scenario.source.version))
        self.expected = {(layer, key): value for layer, key, value in scenario.settings}
        self.task_id, self.action, self.status = "", scenario.wishes[0], TaskStatus.SUCCESS
        self.plan = Plan("", scenario.strategy, "", ())
        self.kept: str | None = None
        self.requested: set[RequestedAction] = set()
        self.changed = False
        self._scenario = scenario
        self._pids: set[int] = set()  # node processes that were running when the task started
        self._started: set[int] = set()  # node processes that the task has started since its last retry
        self._first_stop = self._returned = self._returning = self._confirmed = self._saved_at_same_stop = False
        self._saved_at: datetime | None = None
        self._returns = self._undone = 0
        self._documents_at_stop: dict[ShardId, int] = {}
        self._documents_found: dict[ShardId, int] | None = None
        self._settings_at_stop: dict[tuple[str, str], str] = {}

    # Checks after each commit

    def check_commit(self) -> str:
        """Check the stored state after a commit. Return an event such as `rollback begins`, or an empty string."""
        self.world.advance()
        self._check_rollback_availability()
        task_id, status = self.query_first_row(_LATEST_TASK_QUERY.format("id, status")) or ("", self.status)
        before, self.status = self.status, TaskStatus(status)
        if task_id != self.task_id:
            self.task_id = task_id
            self._check_task_start()
            return f"{self.action} begins"
        if self.status is before or self.status is TaskStatus.RUNNING:
            return ""
        self._started = set()
        self.log_event(f"-- the {self.action} ends: {self.status}")
        if self.status is TaskStatus.SUCCESS and self.action is RequestedAction.ROLLBACK:
            self._check_rollback_result()
        return f"{self.action} ends"

    def _check_task_start(self) -> None:
        kind, plan = self.query_first_row(_LATEST_TASK_QUERY.format("kind, plan"))
        self.action, self.plan = _ACTIONS[TaskKind(kind)], decode_plan(json.loads(plan))
        self.log_event(f"-- the {'automatic ' if self.plan.automatic else ''}{self.action} begins")
        self.record_plan(self.plan)
        self._pids = {node.pid for node in self.world.nodes.values() if node.pid}
        self._first_stop, self._returned, self._started = True, False, set()
        source = self._scenario.source
        self.target = str((source if self.plan.image_id == source.id else self._scenario.target).version)
        if self.action not in self.requested and not self.plan.automatic:
            self.report_violation(f"a {self.action} begins, but nobody has asked for it")
        if self.action is RequestedAction.ROLLBACK:
            self._confirmed |= not self.plan.automatic
            if self.kept is None:
                self.report_violation("a rollback begins, but nothing is kept")

    def _check_rollback_availability(self) -> None:
        """Check that a rollback remains possible once a node has the new version (invariant 3).

        Only `finalize` or a completed rollback may discard the rollback data.
        """
        (text,) = self.query_first_row("SELECT kept FROM cluster")
        rollback_data = None if text is None else from_json(RollbackData, text)
        before, self.kept = self.kept, rollback_data.task_id if rollback_data else None
        if (
            rollback_data
            and self.changed
            and self._saved_at
            and rollback_data.since > self._saved_at
            and not self.clock.jump_s
        ):
            self.report_violation(
                f"a rollback would lose the writes since {self._saved_at}, but Shardlift says {rollback_data.since}"
            )
        if before is None or before == self.kept:
            return
        self.log_event("-- the way back ends")
        nodes = self.world.nodes.values()
        rolled_back = self._returning and self.status is TaskStatus.RUNNING and self._documents_found is not None
        if len({node.image_id for node in nodes}) > 1:
            self.report_violation("rollback is no longer offered while only some nodes have the new version")
        elif self.changed and not (rolled_back or RequestedAction.FINALIZE in self.requested):
            self.report_violation("rollback is no longer offered, but finalization was not requested")
        self.changed = self._returning = False

    def _check_rollback_result(self) -> None:
        """Check that a rollback restored exactly the documents that existed at shutdown (invariant 1).

        Later writes may be discarded only if an operator requested the rollback.
        """
        if self._documents_found != self._documents_at_stop:
            self.report_violation(
                f"the rollback has found {self._documents_found}, but the stop had {self._documents_at_stop}"
            )
        if (undone := self.world.undone_writes - self._undone) and not self._confirmed:
            self.report_violation(f"an automatic rollback has lost {undone} acknowledged writes")
        self._undone, self._confirmed = self.world.undone_writes, False

    # Checks before each side effect

    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        self.world.advance()
        super().check_side_effect(process, call, where)
        if call == "host.free kept" and set(self.world.nodes[where].kept) == {self.kept}:
            self.report_violation(f"the rollback data of {where} is deleted, but the cluster may still roll back")
        if not self.plan.downtime:
            return
        if call == "host.keep data":
            self._record_rollback_baseline(where)
        if call == "host.switch" and not self.changed and self.kept is not None:
            self._check_rollback_data_complete(where)
        if call == "host.switch" and self.kept is None and RequestedAction.FINALIZE not in self.requested:
            self.report_violation(f"{where} gets the new version without rollback data")
        if call == "host.return":
            self._check_node_rollback(self.world.nodes[where])
        if call == "host.start" and self.action is RequestedAction.ROLLBACK:
            self._check_all_nodes_rolled_back(where)

    def record_side_effect(self, call: str, where: str) -> None:
        super().record_side_effect(call, where)
        if call == "host.start":
            self._started.add(self.world.nodes[where].pid or 0)

    def _check_node_stop(self, name: str) -> None:
        """Check that it is safe to stop a node.

        In a full-cluster restart, the data nodes must be out of the load balancer, and all hosts must have saved the
        old release.
        """
        if not self.plan.downtime:
            super()._check_node_stop(name)
            return
        if self.action is RequestedAction.RESTART and self.world.nodes[name].pid in self._started:
            self.report_violation(f"{name} is restarted twice")
        first, self._first_stop = self._first_stop, False
        nodes = self.world.nodes.values()
        served = [node.name for node in nodes if node.is_data_node and node.name not in self.world.without_clients]
        if first and self._scenario.hooked and served and not self.plan.automatic:
            self.report_violation(f"{name} is stopped while the load balancer sends clients to {', '.join(served)}")
        if first and self.plan.keeps and (bare := [node.name for node in nodes if self.task_id not in node.kept]):
            self.report_violation(f"{name} is stopped before {', '.join(bare)} has kept its release")

    def _record_rollback_baseline(self, name: str) -> None:
        """Record the cluster state when a node's data is saved. A rollback must restore the last recorded state."""
        if self.changed:
            self.report_violation(f"the data of {name} is kept anew after a node has got the new version")
        self._documents_at_stop, self._documents_found = self._count_documents(), None
        self._settings_at_stop, self._saved_at = dict(self.expected), self.clock.now()
        others = [node for node in self.world.nodes.values() if node.name != name and self.kept in node.kept]
        self._saved_at_same_stop = not any(map(self._has_writes_since_save, others))

    def _check_rollback_data_complete(self, name: str) -> None:
        """Check that all hosts have rollback data before a node receives the new version.

        Each host must have saved the old release and its data, and all data must be from the same cluster shutdown.
        """
        self.changed = True
        if not self._saved_at_same_stop:
            self.report_violation(f"{name} gets the new version, but the kept data of the nodes is of different stops")
        for node in self.world.nodes.values():
            rollback_data = node.kept.get(self.kept or "")
            if (
                rollback_data is None
                or rollback_data.tree is None
                or rollback_data.image_id != self._scenario.source.id
            ):
                self.report_violation(f"{name} gets the new version before {node.name} is kept")

    def _check_node_rollback(self, node: SimNode) -> None:
        self._returning = self._returned = True
        if running := [other.name for other in self.world.nodes.values() if other.pid in self._pids]:
            self.report_violation(f"{node.name} returns before {', '.join(running)} has stopped")
        if self.plan.automatic and self._has_writes_since_save(node):
            self.report_violation(f"an automatic rollback drops writes that {node.name} has accepted")

    def _check_all_nodes_rolled_back(self, name: str) -> None:
        """Check that a rollback starts no node until all nodes have the old release again.

        As an exception, Shardlift may restart the cluster if it stopped all nodes itself and has not rolled back any of
        them yet.
        """
        nodes = self.world.nodes.values()
        if not self._returned and len(self._pids) == len(nodes):
            return
        if newer := [node.name for node in nodes if node.image_id != self._scenario.source.id]:
            self.report_violation(f"{name} is started, but {', '.join(newer)} has not returned")

    def _has_writes_since_save(self, node: SimNode) -> bool:
        tree = node.kept[self.kept or ""].tree
        saved = {group: data.documents for group, data in (tree.disk if tree else ())}
        now = {group: data.documents for group, data in node.disk.items()}
        now |= {copy.group: copy.documents for copy in self.world.list_node_copies(node.name)}
        return any(documents > saved.get(group, 0) for group, documents in now.items())

    def _count_documents(self) -> dict[ShardId, int]:
        return {group: shard.acknowledged for group, shard in self.world.shards.items()}

    # Checks after each event

    def handle_event(self, line: str) -> None:
        super().handle_event(line)
        if self.world.returns != self._returns:
            self._returns, self._documents_found = self.world.returns, self._count_documents()
            self.expected = dict(self._settings_at_stop)
            self.log_event(f"the cluster has its kept state again; {self.world.undone_writes} writes are undone")

    # Final checks

    def check_final_cluster_state(self, task: Task, cluster: Cluster) -> None:
        """Check the latest task, and that no task has left anything behind except rollback data."""
        world = self.world
        if (
            self._scenario.wishes[0] is not RequestedAction.REJECTION or not world.transient
        ):  # lost when all masters stop
            self.expected = {
                (layer, key): value
                for (layer, key), value in self.expected.items()
                if layer == "persistent" or key in world.transient
            }
        self.check_final_state(task)
        if world.undone_writes != self._undone:
            self.report_violation("the cluster has dropped writes, but no rollback has succeeded since")
        for node in world.nodes.values():
            if set(node.kept) != {self.kept} - {None}:
                self.report_violation(
                    f"{node.name} keeps the files of {len(node.kept)} upgrades, but `kept` is {self.kept}"
                )
        if world.without_clients:
            self.report_violation(f"{', '.join(sorted(world.without_clients))} is still out of the load balancer")
        if world.repository_disabled:
            self.report_violation("the snapshot repository is still disabled")
        location, snapshots = world.repository_location, world.snapshots.values()
        is_rolled_back = task.kind is TaskKind.ROLLING_BACK and task.status is TaskStatus.SUCCESS
        is_unsafe = find_unsafe_period_start(cluster.abandoned, location, snapshots) is not None
        if is_rolled_back and is_unsafe and not task.has_unrotated_repositories:
            self.report_violation("new snapshots may reuse discarded files, but the rollback does not say so")
        recorded = {str(cluster.version)} == {self.target} and all(
            node.image_id == world.nodes[node.name].image_id for node in cluster.nodes
        )
        if task.status is TaskStatus.SUCCESS and not recorded:
            self.report_violation(f"the nodes run {self.target}, but Shardlift has recorded something else")
