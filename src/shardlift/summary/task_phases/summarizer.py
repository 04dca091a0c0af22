"""The parts that the summaries of all task phases share."""

from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.messages.quoting import command
from shardlift.model import Task
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, AuditRecord, Fact, Summary, SummaryAction
from shardlift.summary.facts import (
    build_action_required_fact,
    build_version_fact,
    describe_client_impact,
)
from shardlift.summary.modes import RollingWording, choose_task_wording
from shardlift.summary.pauses import can_pause
from shardlift.summary.wording import (
    NOUNS,
)


@dataclass(frozen=True)
class TaskSummarizer:
    """The base of the summarizers, which have one method per phase."""

    cluster_state: ClusterState
    task: Task
    records: Sequence[AuditRecord]
    may_act: bool

    @property
    def _cluster_name(self) -> str:
        return self.cluster_state.cluster.name

    @property
    def _target(self) -> str:
        return self._wording.target

    @property
    def _wording(self) -> RollingWording:
        return choose_task_wording(self.cluster_state, self.task)

    @property
    def _remaining_nodes(self) -> int:
        return len(self.task.total) - len(self.cluster_state.finished_nodes)

    def _make_action(self, kind: ActionKind, label: str = "", *, main: bool = False) -> SummaryAction:
        how = command("shardlift task {} {}", kind, self.task.id)
        return SummaryAction(kind, label or kind.capitalize(), how, main, self.task.cluster_id, task_id=self.task.id)

    @property
    def _pause(self) -> tuple[SummaryAction, ...]:
        """The action that pauses the task or ends its pause, unless nothing is left to hold."""
        kind = ActionKind.RESUME if self.task.paused else ActionKind.PAUSE
        return (self._make_action(kind),) if can_pause(self.cluster_state, self.task) else ()

    def _find_audit_record(self, action: str) -> AuditRecord | None:
        return next((record for record in self.records if record.action == action and record.accepted), None)

    def _get_requester(self, action: str) -> str:
        return record.actor if (record := self._find_audit_record(action)) else "an operator"

    def _build_summary(
        self,
        headline: str,
        detail: str,
        phase_fact: Fact,
        *actions: SummaryAction,
        required_action: str = "No",
        reason: str = "",
    ) -> Summary:
        cluster_state = self.cluster_state
        first = build_action_required_fact(cluster_state, may_act=self.may_act, answer=required_action, reason=reason)
        return Summary(
            cluster_state.state,
            headline,
            detail,
            actions,
            (first, describe_client_impact(cluster_state), phase_fact, build_version_fact(cluster_state)),
        )

    @property
    def _kind_label(self) -> str:
        return NOUNS[self.task.kind]
