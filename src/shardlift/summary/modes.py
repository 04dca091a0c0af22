"""Summary wording for each task mode.

The mode is resolved only in `choose_task_wording`, just as the executor selects a task's procedure in one place.
"""

from shardlift.model import Task, TaskKind, TaskStatus
from shardlift.model.downtime import find_downtime_end
from shardlift.model.task import IMAGE_CHANGING_KINDS, Mode
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.rollback_data import NOTHING_LOST, explain_automatic_rollback
from shardlift.summary.wording import NOUNS, format_count, format_engine_version, format_node_list, text

_VERBS = {
    TaskKind.UPGRADING: ("upgrading", "upgraded"),
    TaskKind.AZ_MIGRATION: ("moving", "moved"),
    TaskKind.REPLACING: ("replacing", "replaced"),
    TaskKind.REBOOTING: ("restarting", "restarted"),
}


class RollingWording:
    """The phrases that describe a rolling task.

    `requester` is the name to display if the audit log does not show who started the task.
    """

    requester = "Shardlift"
    is_node_by_node = True

    def __init__(self, cluster_state: ClusterState, task: Task) -> None:
        self._cluster_state = cluster_state
        self._task = task
        self._nodes = format_count(len(task.total), "node")

    @property
    def target(self) -> str:
        target = self._cluster_state.target
        return "the new version" if target is None else format_engine_version(target.engine, target.version)

    @property
    def title(self) -> str:
        noun = NOUNS[self._task.kind]
        has_target = self._task.kind in IMAGE_CHANGING_KINDS and self._cluster_state.target is not None
        return f"{noun} to {self.target}" if has_target else f"{noun} of {self._nodes}"

    @property
    def activity(self) -> str:
        """A phrase for the current activity, such as "upgrading node 2 of 3"."""
        total = len(self._task.total)
        return f"{_VERBS[self._task.kind][0]} node {min(len(self._cluster_state.finished_nodes) + 1, total)} of {total}"

    @property
    def result(self) -> str:
        """A phrase for the result of a successful task, to follow the cluster name."""
        if self._task.kind is TaskKind.UPGRADING:
            return f"was upgraded to {self.target}"
        zones = sorted({node.to_zone for node in self._task.plan.nodes if node.to_zone})
        where = f" to {'zone' if len(zones) == 1 else 'zones'} {', '.join(zones)}" if zones else ""
        return f"{_VERBS[self._task.kind][1]} {self._nodes}{where}"

    def describe_duration(self, duration: str) -> str:
        """Return the duration phrase to append to `result`."""
        return f": {self._nodes} in {duration}" if self._task.kind in IMAGE_CHANGING_KINDS else f" in {duration}"

    @property
    def result_note(self) -> str:
        return ""


class FullRestartWording(RollingWording):
    is_node_by_node = False

    @property
    def activity(self) -> str:
        return f"{'finishing' if find_downtime_end(self._task) else 'preparing'} the {NOUNS[self._task.kind]}"


class RollbackWording(FullRestartWording):
    @property
    def result(self) -> str:
        return f"was rolled back to {self.target}"

    @property
    def result_note(self) -> str:
        return (
            explain_automatic_rollback(self._cluster_state)
            if self._task.plan.automatic
            else "It has the data from before the upgrade."
        )

    def describe_undone_upgrade(self, target: str, old: str, started_at: str, _who: str) -> tuple[str, str]:
        """Return the headline and the detail text for the upgrade that this task undoes."""
        state = {TaskStatus.RUNNING: "is being", TaskStatus.SUCCESS: "was"}.get(self._task.status)
        if self._task.plan.automatic:
            rollback = f", and {state} rolled back to {old} automatically" if state else ""
            return f"the upgrade to {target} failed{rollback}", NOTHING_LOST
        detail = text("The rollback to {} started {}.", old, started_at)
        return f"the upgrade to {target} {state or 'is not yet'} rolled back", detail


class RejectionWording(RollingWording):
    requester = "An operator"  # the audit record belongs to the upgrade task

    @property
    def title(self) -> str:
        return f"revert of the canary to {self.target}"

    @property
    def activity(self) -> str:
        return f"reverting the canary {self._task.total[0]} to its old version"

    @property
    def result(self) -> str:
        return f"reverted the canary {self._task.total[0]} to {self.target}"

    def describe_duration(self, duration: str) -> str:
        return f" in {duration}"

    def describe_undone_upgrade(self, _target: str, old: str, started_at: str, actor: str) -> tuple[str, str]:
        state = {TaskStatus.RUNNING: "is being", TaskStatus.SUCCESS: "was"}.get(self._task.status)
        revert = f", and {state} reverted to {old}" if state else ""
        headline = text("the canary {} was rejected{}", format_node_list(self._task.total), revert)
        action = "aborted the upgrade" if self._task.plan.follows_abort else "rejected it"
        return headline, text("{} {} {}.", actor, action, started_at)


_WORDINGS = {
    Mode.ROLLING: RollingWording,
    Mode.FULL_RESTART: FullRestartWording,
    Mode.ROLLBACK: RollbackWording,
    Mode.REJECTION: RejectionWording,
}


def choose_task_wording(cluster_state: ClusterState, task: Task) -> RollingWording:
    return _WORDINGS[task.mode](cluster_state, task)
