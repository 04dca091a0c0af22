"""Summaries of a task that is making progress."""

from datetime import timedelta

from shardlift.model import StepRow, StepStatus, SubStep
from shardlift.model.downtime import find_downtime_start, measure_downtime_s
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.planning.estimates.transfer_progress import (
    count_bytes_moved,
    count_bytes_remaining,
    estimate_transfer_rate,
    iter_evacuation_progress,
)
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Fact, Summary
from shardlift.summary.node_timing import estimate_node_duration_s
from shardlift.summary.pauses import describe_later_work
from shardlift.summary.phase import Phase
from shardlift.summary.rollback_data import explain_automatic_rollback
from shardlift.summary.task_phases.summarizer import TaskSummarizer
from shardlift.summary.wording import (
    as_message,
    as_node_name,
    format_byte_progress,
    format_bytes,
    format_count,
    format_node_list,
    format_rounded_duration,
    format_time,
    format_time_estimate,
    format_timespan,
    join_text,
    text,
)

_HOSTS_MAX = 3
_LATE_S = 60


def estimate_remaining_s(cluster_state: ClusterState) -> float | None:
    """Return the estimated seconds remaining, or None if that depends on an operator or an external event."""
    task = cluster_state.task
    if task is None or cluster_state.phase not in {Phase.RUNS, Phase.WINDOW} or cluster_state.problem is not None:
        return None
    is_unpredictable = task.policy.by_hand or task.plan.downtime or (task.policy.canary and not task.approved)
    return None if is_unpredictable or cluster_state.eta is None else cluster_state.eta.left_s


def describe_remaining_downtime(cluster_state: ClusterState) -> str:
    """Return a suffix such as ", and should be back in about 2 minutes". Empty if the plan has no estimate."""
    task = cluster_state.task
    if task is None or task.plan.downtime_s is None or task.policy.by_hand or cluster_state.phase is not Phase.RUNS:
        return ""
    left_s = (
        task.plan.downtime_s - (cluster_state.now - (find_downtime_start(task) or cluster_state.now)).total_seconds()
    )
    if left_s > 0:
        return text(", and should be back in {}", format_time_estimate(left_s))
    return (
        text(", but is taking {} longer than expected", format_rounded_duration(-left_s)) if -left_s >= _LATE_S else ""
    )


def describe_node_activity(row: StepRow, new: str = "") -> str:
    """Describe what a node is doing in a sub-step. `new` is its target version."""
    return (
        "preparing" if row.order < SubStep.NODE_SHUTDOWN
        else "stopping" if row.order == SubStep.NODE_SHUTDOWN
        else f"down{new and ', installing '}{new}" if row.order < SubStep.NODE_START
        else f"starting{new and ' with '}{new}" if row.order == SubStep.NODE_START
        else "recovering"
    )  # fmt: skip


class ActiveTaskSummarizer(TaskSummarizer):
    """Summarizes a task that is making progress."""

    def summarize_preparation(self) -> Summary:
        wait = self.task.waits
        assert wait is not None, "a task in this phase has a wait reason"
        hosts = raw_hosts if isinstance(raw_hosts := wait.evidence.get("hosts"), dict) else {}
        busy = [text("{}: {}", as_node_name(node), activity) for node, activity in list(hosts.items())[:_HOSTS_MAX]]
        suffix = format_count(len(hosts) - len(busy), "more host") if len(hosts) > len(busy) else ""
        now = text("{}.", join_text((*busy, suffix), "; ")) if hosts else as_message(f"Waiting for {wait.reason}.")
        phase_fact = Fact("Nodes remaining", str(self._remaining_nodes), "No node stops until all hosts are ready")
        headline = text("{}: preparing the hosts for the {}", self._cluster_name, self._kind_label)
        return self._build_summary(headline, now, phase_fact, *self._pause)

    def summarize_snapshot(self) -> Summary:
        wait = self.task.waits
        assert wait is not None, "a task in this phase has a wait reason"
        until = "The canary receives no shards until then" if wait.is_for_canary else "No node stops until then"
        actions = [*self._pause]
        if self.cluster_state.can_reject and (canary := self.task.plan.canary):
            actions.append(self._make_action(ActionKind.REJECT, text("Reject {}", as_node_name(canary.name))))
        headline = text("{}: waiting for a snapshot before the {}", self._cluster_name, self._kind_label)
        if wait.is_for_canary:
            headline = text("{}: the approval is pending until a new snapshot is complete", self._cluster_name)
        return self._build_summary(
            headline,
            as_message(f"Waiting for {wait.reason}."),
            Fact("Nodes remaining", str(self._remaining_nodes), until),
            *actions,
        )

    def summarize_running_task(self) -> Summary:
        cluster_state = self.cluster_state
        if not self._wording.is_node_by_node:
            return self._summarize_full_restart()
        if self.task.rejected:
            headline = text(
                "{}: ending the upgrade and reverting the canary {}",
                self._cluster_name,
                format_node_list(self.task.current),
            )
            return self._build_summary(headline, "", Fact("Next", "It rejoins empty", "with its old version"))
        headline = text("{}: {}", self._cluster_name, self._wording.activity)
        if (left_s := estimate_remaining_s(cluster_state)) is not None:
            end = format_time(cluster_state.now + timedelta(seconds=left_s), cluster_state.now)
            headline = text("{}, {} remaining ({})", headline, format_time_estimate(left_s), end)
        elif (moving_s := self._estimate_relocation_s()) is not None:
            headline = text("{}. Relocating its data will take {}", headline, format_time_estimate(moving_s))
        needs_approval = self.task.policy.canary and not self.task.approved
        reason = "The canary will need approval soon" if needs_approval else ""
        return self._build_summary(
            headline, self._describe_current_step(), self._build_progress_fact(), *self._pause, reason=reason
        )

    def _summarize_full_restart(self) -> Summary:
        """Summarize a running full-cluster restart. It cannot be paused, because all nodes are in one batch."""
        cluster_state = self.cluster_state
        task = self.task
        headline = text("{}: {}", self._cluster_name, self._wording.activity)
        if cluster_state.is_in_downtime:
            to = f" to {self._target}" if task.kind in IMAGE_CHANGING_KINDS else ""
            headline = text(
                "{} is down as planned for the {}{}{}",
                self._cluster_name,
                self._kind_label,
                to,
                describe_remaining_downtime(cluster_state),
            )
        expected = "" if task.plan.downtime_s is None else text("{} expected", format_timespan(task.plan.downtime_s))
        since = find_downtime_start(task)
        took_s = measure_downtime_s(task, cluster_state.undone_upgrade)
        so_far = "Not yet" if since is None else text("Since {}", format_time(since, cluster_state.now))
        phase_fact = Fact("Downtime", so_far if took_s is None else format_timespan(took_s), expected)
        return self._build_summary(
            headline,
            join_text(
                (
                    explain_automatic_rollback(cluster_state) if task.plan.automatic else "",
                    self._describe_current_step(),
                )
            ),
            phase_fact,
        )

    def _estimate_relocation_s(self) -> float | None:
        speed = estimate_transfer_rate(self.task, self.cluster_state.now)
        remaining_bytes = count_bytes_remaining(self.task)
        return remaining_bytes / speed if speed and remaining_bytes >= 60 * speed else None

    def _describe_current_step(self) -> str:
        rows = [row for row in self.task.steps if row.status is StepStatus.RUNNING]
        if not rows:
            return "Preparing the next step."
        row = rows[0]
        # A sub-step keeps its wait after an approval, until the runner has noticed that.
        wait_text = text(" Waiting for {}.", as_message(row.waits.reason)) if row.waits and self.task.waits else ""
        if row.is_work_done:
            return text("All nodes are done. Restoring the cluster settings.{}", wait_text)
        moved, remaining_bytes = next(
            (
                (gone, remaining)
                for candidate, gone, remaining in iter_evacuation_progress(self.task)
                if candidate is row
            ),
            (0, 0),
        )
        if remaining_bytes and (row.waits is None or "shards_left" in row.progress):
            so_far = format_byte_progress(moved, moved + remaining_bytes)
            return text("Evacuating {}: {}. The node is still serving requests.", as_node_name(row.node), so_far)
        activity = describe_node_activity(row, self._target if self.task.kind in IMAGE_CHANGING_KINDS else "")
        suffix = f", along with {format_count(len(rows) - 1, 'other node')}" if len(rows) > 1 else ""
        return text("{} is {}{}.{}", as_node_name(row.node), activity, suffix, wait_text)

    def _build_progress_fact(self) -> Fact:
        task = self.task
        now = self.cluster_state.now
        if remaining_bytes := count_bytes_remaining(task):
            speed = estimate_transfer_rate(task, now)
            pace = text(", at {}/s", format_bytes(speed)) if speed else ""
            return Fact(
                "Data moved",
                format_bytes(count_bytes_moved(task)),
                text("{} remaining{}", format_bytes(remaining_bytes), pace),
            )
        each_s = estimate_node_duration_s(task, self.cluster_state.finished_nodes, now)
        done = format_count(len(self.cluster_state.finished_nodes), "node")
        if each_s is None or task.begun_at is None:
            return Fact("Speed", "Unknown", "Available after the first node")
        return Fact(
            "Speed",
            text("{} per node", format_timespan(each_s)),
            text("{} since {}", done, format_time(task.begun_at, now)),
        )

    def summarize_pending_pause(self) -> Summary:
        current = self.task.current
        where = text("after {}", format_node_list(current)) if current else "before the next node"
        if not self.task.can_be_held:
            if not (later := describe_later_work(self.cluster_state, self.task)):
                return self.summarize_running_task()
            where = text("after this {}, before {}", self._kind_label, later)
        headline = text("{} will pause {}, as requested by {}", self._cluster_name, where, self._get_requester("pause"))
        phase_fact = Fact("Next", "Paused", "until it is resumed")
        return self._build_summary(
            headline, self._describe_current_step(), phase_fact, self._make_action(ActionKind.RESUME)
        )

    def summarize_pending_abort(self) -> Summary:
        who = self._get_requester("abort")
        headline = text(
            "{}: aborting the {} at the next safe point, as requested by {}", self._cluster_name, self._kind_label, who
        )
        now = self._describe_current_step() if self.task.current else "No node is in progress."
        then = (
            "rejects the canary, if it can be reverted" if self.task.has_undecided_canary else "restores all settings"
        )
        return self._build_summary(headline, now, Fact("Next", f"Shardlift {then}"))
