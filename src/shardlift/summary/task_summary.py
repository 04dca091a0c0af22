"""Task summaries for each phase."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.messages.remedy import Remedy, read_remedy
from shardlift.messages.scripts import is_script
from shardlift.model import StepRow, StepStatus, SubStep, Task, TaskKind, Wait, WaitAction, make_pause_wait
from shardlift.model.downtime import find_downtime_start, has_left_cluster_down, measure_downtime_s
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.model.time_series import LoadCounters
from shardlift.model.wait import CONNECTION_PROBLEM
from shardlift.planning.estimates.transfer_progress import (
    count_bytes_moved,
    count_bytes_remaining,
    estimate_transfer_rate,
    iter_evacuation_progress,
)
from shardlift.planning.gates import GATES
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.cluster_summary import create_finding_step, make_check_upgrade_action
from shardlift.summary.data import ActionKind, AuditRecord, Fact, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.facts import (
    build_action_required_fact,
    build_version_fact,
    describe_client_impact,
    describe_last_snapshot,
    describe_node_versions,
)
from shardlift.summary.failure import (
    describe_failed_step,
    get_failure_log,
    get_full_failure_cause,
    get_log_excerpt,
    get_short_failure_cause,
)
from shardlift.summary.modes import RollingWording, choose_task_wording
from shardlift.summary.node_timing import estimate_node_duration_s
from shardlift.summary.phase import Absence, Phase, get_absent_nodes
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from shardlift.summary.rollback_data import explain_automatic_rollback
from shardlift.summary.undo_summary import summarize_undone_upgrade
from shardlift.summary.wording import (
    NOUNS,
    as_message,
    as_node_name,
    format_byte_progress,
    format_bytes,
    format_count,
    format_ms,
    format_node_list,
    format_rounded_duration,
    format_time,
    format_time_estimate,
    format_time_phrase,
    format_timespan,
    join_text,
    text,
    to_sentence,
    truncate_cause,
)

_HOSTS_MAX = 3
_LATE_S = 60


def summarize_task(cluster_state: ClusterState, records: Sequence[AuditRecord], *, may_act: bool) -> Summary:
    """Summarize a task. `records` are its audit records, newest first."""
    assert cluster_state.task is not None, "checked by the caller"
    summarizer = _TaskSummarizer(cluster_state, cluster_state.task, records, may_act)
    return (
        _SUMMARIES[cluster_state.phase](summarizer)
        if cluster_state.undone_by is None
        else summarizer.summarize_undone_task()
    )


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


def list_closed_gates(waits: Wait | None) -> list[str]:
    """Return the `--gate` names of the gates that are blocking a task."""
    return [GATES[rule] for rule in waits.rules if rule in GATES] if waits else []


def _describe_closed_gate(finding: Mapping[str, str]) -> str:
    gate = f"The gate {GATES[rule]}" if (rule := finding.get("rule", "")) in GATES else "A gate"
    return text("{} is closed at {}: {}.", gate, as_node_name(finding["subject"]), as_message(finding["evidence"]))


@dataclass(frozen=True)
class _TaskSummarizer:
    """Builds a task's summary, with one method per phase."""

    cluster_state: ClusterState
    task: Task
    records: Sequence[AuditRecord]
    may_act: bool

    @property
    def _cluster_name(self) -> str:
        return self.cluster_state.cluster.name

    @property
    def _audience(self) -> str:
        return "you" if self.may_act else "an operator"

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

    def _find_audit_record(self, action: str) -> AuditRecord | None:
        return next((record for record in self.records if record.action == action and record.accepted), None)

    def _get_requester(self, action: str) -> str:
        return record.who if (record := self._find_audit_record(action)) else "an operator"

    def _build_summary(
        self, headline: str, detail: str, phase_fact: Fact, *actions: SummaryAction, act: str = "No", reason: str = ""
    ) -> Summary:
        cluster_state = self.cluster_state
        first = build_action_required_fact(cluster_state, may_act=self.may_act, answer=act, reason=reason)
        return Summary(
            cluster_state.state,
            headline,
            detail,
            actions,
            (first, describe_client_impact(cluster_state), phase_fact, build_version_fact(cluster_state)),
        )

    def _build_remaining_time_fact(self, label: str, reason: str) -> Fact:
        eta = self.cluster_state.eta
        return (
            Fact(label, text("{} remaining", format_time_estimate(eta.left_s)), reason) if eta else Fact(label, reason)
        )

    # Active phases

    def summarize_preparation(self) -> Summary:
        waits = self.task.waits
        assert waits is not None, "a task in this phase has a wait reason"
        hosts = raw_hosts if isinstance(raw_hosts := waits.evidence.get("hosts"), dict) else {}
        busy = [text("{}: {}", as_node_name(node), activity) for node, activity in list(hosts.items())[:_HOSTS_MAX]]
        suffix = format_count(len(hosts) - len(busy), "more host") if len(hosts) > len(busy) else ""
        now = text("{}.", join_text((*busy, suffix), "; ")) if hosts else as_message(f"Waiting for {waits.reason}.")
        phase_fact = Fact("Nodes remaining", str(self._remaining_nodes), "No node stops until all hosts are ready")
        headline = text("{}: preparing the hosts for the {}", self._cluster_name, self._kind_label)
        return self._build_summary(headline, now, phase_fact, self._make_action(ActionKind.PAUSE))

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
        pause = (self._make_action(ActionKind.PAUSE),) if self._wording.can_pause else ()
        return self._build_summary(
            headline, self._describe_current_step(), self._build_progress_fact(), *pause, reason=reason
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
        took_s = measure_downtime_s(task, cluster_state.undone)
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
        waits = text(" Waiting for {}.", as_message(row.waits.reason)) if row.waits is not None else ""
        if row.is_work_done:
            return text("All nodes are done. Restoring the cluster settings.{}", waits)
        moved, remaining_bytes = next(
            (
                (gone, remaining)
                for candidate, gone, remaining in iter_evacuation_progress(self.task)
                if candidate is row
            ),
            (0, 0),
        )
        if remaining_bytes:
            so_far = format_byte_progress(moved, moved + remaining_bytes)
            return text("Evacuating {}: {}. The node is still serving requests.", as_node_name(row.node), so_far)
        activity = describe_node_activity(row, self._target if self.task.kind in IMAGE_CHANGING_KINDS else "")
        suffix = f", along with {format_count(len(rows) - 1, 'other node')}" if len(rows) > 1 else ""
        return text("{} is {}{}.{}", as_node_name(row.node), activity, suffix, waits)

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
        return self._build_summary(headline, now, Fact("Next", "Shardlift restores all settings"))

    @property
    def _kind_label(self) -> str:
        return NOUNS[self.task.kind]

    # Waits that end automatically

    @property
    def _resume_verb(self) -> str:
        return "continue" if self.task.begun_at else "start"

    def summarize_maintenance_window_wait(self) -> Summary:
        task = self.task
        now = self.cluster_state.now
        opens = format_time_phrase(at, now) if (at := self.cluster_state.window_opens_at) else "later"
        hours = " or ".join(map(str, task.policy.windows))
        phase_fact = Fact("Nodes remaining", str(self._remaining_nodes), "Each starts only during a maintenance window")
        headline = text("{} will {} automatically {}", self._cluster_name, self._resume_verb, opens)
        return self._build_summary(headline, f"Waiting for its maintenance window: {hours}.", phase_fact)

    def summarize_gate_wait(self) -> Summary:
        gates = self.task.policy.gates
        phase_fact = Fact(
            "Timeout",
            "The task pauses",
            text("after {}", format_rounded_duration(gates.wait_timeout_s)) if gates else "",
        )
        headline = text("{} will {} automatically when its gates open", self._cluster_name, self._resume_verb)
        return self._build_summary(headline, self._describe_closed_gates(), phase_fact)

    def _describe_closed_gates(self) -> str:
        findings = self.task.waits.evidence.get("findings") if self.task.waits else None
        return join_text(map(_describe_closed_gate, findings[:3])) if isinstance(findings, list) else ""

    def summarize_queued_task(self) -> Summary:
        before = format_count(self.task.queue_position or 1, "cluster")
        phase_fact = Fact("Queue", f"After {before}", "SHARDLIFT_PROJECT_CLUSTERS_MAX limits concurrent tasks")
        return self._build_summary(
            text("{} is queued, and will {} automatically", self._cluster_name, self._resume_verb), "", phase_fact
        )

    def summarize_unreachable_cluster(self) -> Summary:
        assert self.task.between_nodes is not None, "a task in this phase is between nodes"
        reason = as_message(f"Waiting for {self.task.between_nodes.reason}.")
        headline = text("{} is waiting, because the cluster or one of its hosts is unreachable", self._cluster_name)
        act = "If this persists"
        explanation = "Shardlift retries automatically"
        if CONNECTION_PROBLEM in self.task.between_nodes.evidence:
            headline = text("{} rejects Shardlift's credentials", self._cluster_name)
            act, explanation = "Yes", "The task continues with valid credentials"
        if self.cluster_state.is_in_downtime:
            act, explanation = "Yes", "The cluster stays down until then"
        return self._build_summary(
            headline, reason, Fact("Nodes remaining", str(self._remaining_nodes)), act=act, reason=explanation
        )

    # Waits for an operator

    def summarize_pending_approval(self) -> Summary:
        cluster_state = self.cluster_state
        node = next(node.name for node in self.task.plan.nodes if node.canary)
        canary = as_node_name(node)
        since = self.task.get_node_steps(node)[SubStep.CLUSTER_REJOIN].begin or cluster_state.now
        evidence = {} if self.task.waits is None else self.task.waits.evidence
        empty = evidence.get("copies_held") == 0
        risk = (
            "The canary holds no data yet, so no data is at risk until you approve it."
            if empty
            else "The canary receives no shards until you approve it."
        )
        detail = text("{} It has been waiting since {}.", risk, format_time(since, cluster_state.now))
        then = format_count(self._remaining_nodes - 1, "more node")
        approve = self._make_action(ActionKind.APPROVE, text("Approve {}", as_node_name(node)), main=True)
        phase_fact = self._build_remaining_time_fact("After approval", then)
        headline = text(
            "{} is waiting for approval: the canary {} is running {}", self._cluster_name, canary, self._target
        )
        missing = str(evidence.get("missing_replicas", ""))
        if missing:
            detail = text("{} {}", detail, to_sentence(missing))
        can_reject = self.task.waits is not None and WaitAction.REJECT in self.task.waits.actions and empty
        reason = "Approve or reject the canary" if can_reject else "Approve the canary"
        reason += " soon, because replicas are missing" * bool(missing)
        is_final = self.task.kind is TaskKind.UPGRADING
        gap = describe_insufficient_snapshots(cluster_state.snapshots) if is_final else ""
        actions = [replace(approve, confirmation=gap and f"{gap}, and approval cannot be undone")]
        if can_reject:
            actions.append(self._make_action(ActionKind.REJECT, text("Reject {}", canary)))
            detail = text("{} Rejection reverts the canary to its old version, and ends the upgrade.", detail)
        if not is_final:
            return self._build_summary(headline, detail, phase_fact, *actions, act="Yes", reason=reason)
        detail = join_text((detail, describe_point_of_no_return(cluster_state.snapshots, cluster_state.now)))
        summary = self._build_summary(headline, detail, phase_fact, *actions, act="Yes", reason=reason)
        return replace(
            summary, facts=(*summary.facts, describe_last_snapshot(cluster_state.snapshots, cluster_state.now))
        )

    def summarize_manual_step(self) -> Summary:
        waits = self.task.waits
        assert waits is not None, "a task in this phase has a wait reason"
        node = str(waits.evidence.get("node", ""))
        todo = read_remedy(waits.evidence, "todo")
        name = as_node_name(node)
        commands = todo.commands
        phase_fact = Fact("Next", "Shardlift continues automatically", text("when {} has rejoined", name))
        prefix = f"{self._cluster_name} is waiting for {self._audience}"
        if not todo:  # there is a problem on the hosts
            problem = str(waits.evidence.get("problem", ""))
            headline = text("{}: {}", prefix, as_message(truncate_cause(problem))) if problem else prefix
            detail = as_message(to_sentence(problem or f"Waiting for {waits.reason}"))
            return self._build_summary(headline, detail, phase_fact, act="Yes", reason="Immediately")
        instruction = _refer_to_commands(todo)
        came_back = "came_back_as" in waits.evidence
        if get_absent_nodes(self.task).get(node) is not Absence.DUE and not came_back:
            headline = text("{} is waiting for {} to rejoin", self._cluster_name, name)
            hint = as_message(f"If the work on its host was interrupted, {instruction}.")
            summary = self._build_summary(headline, hint, phase_fact, act="Only if it does not rejoin")
            return replace(summary, commands=commands)
        instruction = f"it rejoined with its old version: {instruction}" if came_back else instruction
        headline = text("{}: {} on {}", prefix, "run this command" if commands else "complete this step", name)
        reason = text("{} keeps serving requests until you stop it", name)
        summary = self._build_summary(
            headline,
            as_message(to_sentence(instruction)),
            phase_fact,
            self._make_action(ActionKind.PAUSE),
            act="Yes",
            reason=reason,
        )
        return replace(summary, commands=commands)

    def summarize_paused_task(self) -> Summary:
        record = self._find_audit_record("pause")
        done = len(self.cluster_state.finished_nodes)
        where = f"after node {done} of {len(self.task.total)}" if done else "before its first node"
        where = text("at {}", format_node_list(self.task.current)) if self.task.current else where
        headline = text(
            "{} is paused {} until {} it",
            self._cluster_name,
            where,
            "you resume" if self.may_act else "an operator resumes",
        )
        reason = as_message(f"Waiting for {self.task.waits.reason}.") if self.task.waits else ""
        # A gate or a restored backup can also pause the task.
        by_operator = record is not None and self.task.waits == make_pause_wait(self.task.id)
        who = (
            text("{} paused it {}.", record.who, format_time_phrase(record.at, self.cluster_state.now))
            if record and by_operator
            else reason
        )
        mixed = ", and the cluster runs two versions" if self.cluster_state.has_mixed_versions else ""
        meanwhile = f"Until then, rebalancing stays disabled{mixed}." if self.task.begun_at else ""
        detail = join_text((self._describe_closed_gates() or who, meanwhile))
        phase_fact = self._build_remaining_time_fact("After resuming", format_count(self._remaining_nodes, "more node"))
        resume = self._make_action(ActionKind.RESUME, main=True)
        return self._build_summary(
            headline, detail, phase_fact, resume, act="Yes", reason="The task does not continue automatically"
        )

    def summarize_failed_task(self) -> Summary:
        cluster_state = self.cluster_state
        row = self.cluster_state.failure
        retry = self._make_action(ActionKind.RETRY, main=True)
        phase_fact = Fact(
            "After a retry", f"{format_count(self._remaining_nodes, 'node')} remaining", "It continues where it stopped"
        )
        if row is None:
            headline = text(
                "{}: the {} failed. {}",
                self._cluster_name,
                self._kind_label,
                as_message(truncate_cause(self.task.fail_message or "")),
            )
            return self._build_summary(headline, "", phase_fact, retry, act="Yes")
        name = as_node_name(row.node)
        cause = get_short_failure_cause(row)
        log = get_failure_log(row)
        headline = text(
            "{}: {} {}. {}",
            self._cluster_name,
            name,
            describe_failed_step(row),
            as_message(to_sentence(cause).removesuffix(".")),
        )
        runs = next((node.version for node in cluster_state.seen.nodes if node.name == row.node), None)
        state = text("{} is running {}.", name, runs) if runs else ""
        if row.node in cluster_state.down_nodes:
            state = text("{} is down.", name)
        if (
            cluster_state.seen.health is None
            and has_left_cluster_down(self.task)
            and (since := find_downtime_start(self.task))
        ):
            now = "is still down" if cluster_state.seen.problem else "may still be down"
            state = text("The cluster went down {}, and {}.", format_time_phrase(since, cluster_state.now), now)
        detail = text("The {} has stopped. {}", self._kind_label, state)
        summary = self._build_summary(
            headline, detail, phase_fact, act="Yes", reason="The task does not continue automatically"
        )
        todo = (*self._build_remedy_steps(row), Step("Then retry the task", actions=(retry,)))
        return replace(
            summary,
            steps=todo,
            log=get_log_excerpt(row),
            cause=get_full_failure_cause(row),
            error="\n".join((f"{self._cluster_name}: {row.node}: {row.name}: {row.desc}", *log)),
        )

    def _build_remedy_steps(self, row: StepRow) -> tuple[Step, ...]:
        cluster = self.cluster_state.cluster
        if (option := str(row.evidence.get("jvm_option", ""))) and not get_cluster_type(cluster.driver).created:
            files = f"{self.cluster_state.config_dir}/jvm.options"
            find = command("sudo grep -rn -e {} {} {}", option.lstrip("+-"), files, f"{files}.d/")
            find = find if self.cluster_state.config_dir else ""
            return (Step(text("Find the option on {}, and remove it", as_node_name(row.node)), command=find),)
        raw_findings = row.evidence.get("findings")
        findings = raw_findings[:3] if isinstance(raw_findings, list) else []
        todo = [create_finding_step(entry) for entry in findings]
        for at, finding in enumerate(findings):
            if finding.get("rule") in GATES:
                todo[at] = replace(todo[at], title=_describe_closed_gate(finding).removesuffix("."))
        error = str(row.evidence.get("error", ""))
        remedy = str(row.evidence.get("remedy", "fix the cause"))
        if self.cluster_state.undone_by and "commands" not in row.evidence:  # stored by an earlier release
            remedy = remedy.partition(" then retry")[0].rstrip(",;")
        error = (
            "" if get_short_failure_cause(row) == get_full_failure_cause(row) else error
        )  # a short cause is already in the headline
        advice = as_message(" ".join(map(to_sentence, filter(None, (error, remedy)))))
        title = "Review the failure" if "fix the cause" in advice.lower() else "Fix the cause"
        return tuple(todo) or (Step(title, advice, commands=read_remedy(row.evidence).commands),)

    # Final phases

    def summarize_undone_task(self) -> Summary:
        row = self.cluster_state.failure
        return summarize_undone_upgrade(
            self.cluster_state,
            self._target,
            self._find_audit_record("reject"),
            self._build_remedy_steps(row) if row else (),
        )

    def summarize_aborted_task(self) -> Summary:
        cluster_state = self.cluster_state
        task = self.task
        by = self._find_audit_record("abort")
        done = f"{len(cluster_state.finished_nodes)} of {format_count(len(task.total), 'node')}"
        headline = text("{}: the {} ended after {}", self._cluster_name, self._kind_label, done)
        ended = text("{} aborted it {}.", by.who, format_time_phrase(by.at, cluster_state.now)) if by else ""
        row = cluster_state.failure
        cause = (
            text("{} had failed: {}", as_node_name(row.node), as_message(to_sentence(get_short_failure_cause(row))))
            if row
            else ""
        )
        now = (
            ""
            if cluster_state.superseded or cluster_state.seen.health is None
            else f"Currently, {describe_node_versions(cluster_state)}."
        )
        label = "Upgrade the remaining nodes" if cluster_state.finished_nodes else "Plan a new upgrade"
        rest = make_check_upgrade_action(cluster_state.cluster, label, cluster_state.reference or task.image_id)
        can_continue = task.kind is TaskKind.UPGRADING and not (cluster_state.superseded or cluster_state.cluster.kept)
        actions = (rest,) if can_continue else ()
        summary = self._build_summary(headline, join_text((ended, cause, now)), Fact("Nodes done", done), *actions)
        return replace(summary, state=SummaryState.UNKNOWN if cluster_state.problem is None else SummaryState.TROUBLE)

    def _build_data_moved_fact(self) -> Fact:
        """Return the total data moved, and how much of it was evacuation.

        A plan counts only evacuation, while the total also includes shard recovery and rebalancing.
        """
        task = self.task
        total = count_bytes_moved(task)
        evacuated = sum(gone for _, gone, _ in iter_evacuation_progress(task))
        if format_bytes(total) != format_bytes(evacuated):
            first = text("{} evacuated; the rest is", format_bytes(evacuated)) if evacuated else "All of it is"
            return Fact("Data moved", format_bytes(total), text("{} recovery and rebalancing", first))
        speed = estimate_transfer_rate(task, task.ended_at or self.cluster_state.now)
        return Fact("Data moved", format_bytes(total), text("at {}/s", format_bytes(speed)) if speed else "")

    def summarize_successful_task(self) -> Summary:
        cluster_state = self.cluster_state
        task = self.task
        series = self.cluster_state.series
        nodes = format_count(len(task.total), "node")
        total = series.total
        result = self._wording.result
        down_s = measure_downtime_s(task, cluster_state.undone)
        refused = total.refused if total is not None and total != LoadCounters() and down_s is None else None
        result += "" if down_s is None else f". It was down for {format_timespan(down_s)}"
        if refused is not None and (refused or series.is_complete):
            result += (
                f". Nodes rejected {format_count(refused, 'request')}" if refused else ". No requests were rejected"
            )
        by = next((record for record in reversed(self.records) if record.accepted), None)
        ended = task.ended_at or cluster_state.now
        who = by.who if by is not None and by.is_start_request else self._wording.requester
        started = format_time_phrase(task.created_at, cluster_state.now)
        finished = format_time_phrase(ended, cluster_state.now)
        detail = text("{} started the {} {}. It finished {}.", who, self._kind_label, started, finished)
        took_s = (ended - (task.begun_at or task.created_at)).total_seconds()
        facts = [
            Fact("Duration", format_timespan(took_s), nodes),
            self._build_data_moved_fact() if down_s is None else Fact("Downtime", format_timespan(down_s)),
        ]
        slowest = series.slowest.load.search_ms if series.slowest and series.slowest.load else None
        if slowest is not None:
            baseline = series.before.search_ms if series.before else None
            facts.append(
                Fact(
                    "Slowest searches",
                    format_ms(slowest),
                    "" if baseline is None else text("{} before", format_ms(baseline)),
                )
            )
        if refused is not None:
            how = "as counted by the nodes" if series.is_complete else "during the monitored period"
            facts.append(Fact("Rejected requests", f"{refused:,}", how))
        detail = join_text((self._wording.result_note, detail))
        if cluster_state.problem is not None:
            facts[2:] = (
                build_action_required_fact(cluster_state, may_act=self.may_act),
                describe_client_impact(cluster_state),
            )
        notes = as_message(f" Note: {task.fail_message}.") if task.fail_message else ""
        state = SummaryState.OK if cluster_state.problem is None else SummaryState.TROUBLE
        return Summary(
            state, text("{} {}", self._cluster_name, result), text("{}{}", detail, notes), facts=tuple(facts)
        )


_SUMMARIES: Mapping[Phase, Callable[[_TaskSummarizer], Summary]] = {
    Phase.PREPARES: _TaskSummarizer.summarize_preparation,
    Phase.RUNS: _TaskSummarizer.summarize_running_task,
    Phase.PAUSES: _TaskSummarizer.summarize_pending_pause,
    Phase.ENDS: _TaskSummarizer.summarize_pending_abort,
    Phase.WINDOW: _TaskSummarizer.summarize_maintenance_window_wait,
    Phase.LIMITS: _TaskSummarizer.summarize_gate_wait,
    Phase.QUEUE: _TaskSummarizer.summarize_queued_task,
    Phase.UNREACHED: _TaskSummarizer.summarize_unreachable_cluster,
    Phase.APPROVAL: _TaskSummarizer.summarize_pending_approval,
    Phase.BY_HAND: _TaskSummarizer.summarize_manual_step,
    Phase.PAUSED: _TaskSummarizer.summarize_paused_task,
    Phase.FAILED: _TaskSummarizer.summarize_failed_task,
    Phase.STOPPED: _TaskSummarizer.summarize_aborted_task,
    Phase.DONE: _TaskSummarizer.summarize_successful_task,
}


def _refer_to_commands(todo: Remedy) -> str:
    """Replace the commands in an instruction with references to the list below it, unless several are all short."""
    if len(todo.commands) == 1:
        return todo.replace(f"`{todo.commands[0]}`", "the command below")
    instruction: str = todo
    for number, line in enumerate(todo.commands if any(map(is_script, todo.commands)) else (), 1):
        instruction = instruction.replace(f"`{line}`", f"command {number} below")
    return instruction
