"""Summaries of a task that is waiting for an event or an operator."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from shardlift.messages.quoting import command
from shardlift.messages.remedy import Remedy, read_remedy
from shardlift.messages.scripts import is_script
from shardlift.model import SubStep, TaskKind, Wait, make_pause_wait
from shardlift.model.backups import REPOSITORY
from shardlift.model.snapshot import RUNNING_SNAPSHOT
from shardlift.model.wait import (
    CONNECTION_PROBLEM,
    IS_REPLICATED,
    REPOSITORY_FAILURE,
    SINGLE_COPIES,
    SNAPSHOT_OBSTACLE,
)
from shardlift.planning.gates import GATES
from shardlift.planning.repositories import choose_repository
from shardlift.summary.data import ActionKind, Fact, Summary, SummaryAction
from shardlift.summary.facts import (
    describe_last_snapshot,
)
from shardlift.summary.phase import Absence, get_absent_nodes
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from shardlift.summary.task_phases.summarizer import TaskSummarizer
from shardlift.summary.wording import (
    as_message,
    as_node_name,
    format_count,
    format_node_list,
    format_rounded_duration,
    format_time,
    format_time_estimate,
    format_time_phrase,
    join_text,
    text,
    to_sentence,
    truncate_cause,
)


def list_closed_gates(wait: Wait | None) -> list[str]:
    """Return the `--gate` names of the gates that are blocking a task."""
    return [GATES[rule] for rule in wait.rules if rule in GATES] if wait else []


def describe_closed_gate(finding: Mapping[str, str], *, is_current: bool = False) -> str:
    """Describe a closed gate. A task that has paused or failed no longer measures it."""
    gate = f"The gate {GATES[rule]}" if (rule := finding.get("rule", "")) in GATES else "A gate"
    return text(
        "{} {} closed at {}: {}.",
        gate,
        "is" if is_current else "was",
        as_node_name(finding["subject"]),
        as_message(finding["evidence"]),
    )


class WaitingTaskSummarizer(TaskSummarizer):
    """Summarizes a task that is waiting for an event or an operator."""

    @property
    def _audience(self) -> str:
        return "you" if self.may_act else "an operator"

    def _build_remaining_time_fact(self, label: str, reason: str) -> Fact:
        eta = self.cluster_state.eta
        return (
            Fact(label, text("{} remaining", format_time_estimate(eta.left_s)), reason) if eta else Fact(label, reason)
        )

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
        return self._build_summary(headline, self._describe_closed_gates(is_current=True), phase_fact)

    def _describe_closed_gates(self, *, is_current: bool = False) -> str:
        findings = self.task.waits.evidence.get("findings") if self.task.waits else None
        if not isinstance(findings, list):
            return ""
        if self.task.policy.gates is None:
            return "Its gates were closed, and have been removed since."
        return join_text(describe_closed_gate(finding, is_current=is_current) for finding in findings[:3])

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
        required_action = "If this persists"
        explanation = "Shardlift retries automatically"
        if CONNECTION_PROBLEM in self.task.between_nodes.evidence:
            headline = text("{} rejects Shardlift's credentials", self._cluster_name)
            required_action, explanation = "Yes", "The task continues with valid credentials"
        if self.cluster_state.is_in_downtime:
            required_action, explanation = "Yes", "The cluster stays down until then"
        return self._build_summary(
            headline,
            reason,
            Fact("Nodes remaining", str(self._remaining_nodes)),
            required_action=required_action,
            reason=explanation,
        )

    def summarize_pending_approval(self) -> Summary:
        cluster_state = self.cluster_state
        node = next(node.name for node in self.task.plan.nodes if node.canary)
        canary = as_node_name(node)
        since = self.task.get_node_steps(node)[SubStep.CLUSTER_REJOIN].begin or cluster_state.now
        evidence = {} if self.task.waits is None else self.task.waits.evidence
        empty = evidence.get("copies_held") == 0
        risk = "The canary receives no shards until you approve it."
        if empty and evidence.get(IS_REPLICATED):
            risk = "The canary holds no data yet, so no data is at risk until you approve it."
        detail = text("{} It has been waiting since {}.", risk, format_time(since, cluster_state.now))
        then = format_count(self._remaining_nodes - 1, "more node")
        phase_fact = self._build_remaining_time_fact("After approval", then)
        headline = text(
            "{} is waiting for approval: the canary {} is running {}", self._cluster_name, canary, self._target
        )
        missing = [to_sentence(str(evidence[key])) for key in ("missing_replicas", SINGLE_COPIES) if evidence.get(key)]
        detail = join_text((detail, *missing))
        can_reject = cluster_state.can_reject
        reason = "Approve or reject the canary" if can_reject else "Approve the canary"
        reason += " soon, because replicas are missing" * bool(missing)
        is_final = self.task.kind is TaskKind.UPGRADING
        takes_snapshot = self.task.waits is not None and self.task.waits.needs_snapshot_for_approval(cluster_state.now)
        gap = describe_insufficient_snapshots(cluster_state.snapshots) if is_final and not takes_snapshot else ""
        obstacle = self._find_snapshot_obstacle()
        take = command("shardlift snapshot create {}", self._cluster_name)
        remedy = self._describe_running_snapshot() or (
            f"Shardlift cannot take a usable snapshot now, because {obstacle}"
            if obstacle
            else f"To take a snapshot first, run `{take}`"
        )
        actions = [self._build_approval(node, main=True, remedy=remedy)]
        if can_reject:
            actions.append(self._make_action(ActionKind.REJECT, text("Reject {}", canary)))
            detail = text("{} Rejection reverts the canary to its old version, and ends the upgrade.", detail)
        if not is_final:
            return self._build_summary(headline, detail, phase_fact, *actions, required_action="Yes", reason=reason)
        detail = join_text((detail, self._describe_approval()))
        if not obstacle:
            cluster_id = cluster_state.cluster.id
            actions.append(SummaryAction(ActionKind.TAKE_SNAPSHOT, "Take a snapshot", take, cluster_id=cluster_id))
        is_listed = cluster_state.snapshots is not None and cluster_state.snapshots.missing is not None
        if (gap and is_listed) or self._describe_running_snapshot():  # a failed listing is already reported
            detail = join_text((detail, as_message(to_sentence(remedy))))
        summary = self._build_summary(headline, detail, phase_fact, *actions, required_action="Yes", reason=reason)
        facts = (*summary.facts, describe_last_snapshot(cluster_state.snapshots, cluster_state.now))
        return replace(summary, facts=facts, detail_commands=(take,) if gap and not obstacle else ())

    def _build_approval(self, canary: str, *, main: bool, remedy: str = "") -> SummaryAction:
        """Return the approval, which needs a confirmation if it has a risk, or if no snapshot has every index."""
        state, wait = self.cluster_state, self.task.canary_wait
        approve = self._make_action(ActionKind.APPROVE, text("Approve {}", as_node_name(canary)), main=main)
        if self.task.kind is not TaskKind.UPGRADING:
            return approve
        if risk := self._describe_approval_risk():
            label, confirmation = text("{} anyway", approve.label), f"{risk}. Approval cannot be undone"
            return replace(
                approve, label=label, command=f"{approve.command} --force", main=False, confirmation=confirmation
            )
        takes_snapshot = wait is not None and wait.needs_snapshot_for_approval(state.now)
        gap = "" if takes_snapshot else describe_insufficient_snapshots(state.snapshots)
        return replace(approve, confirmation=gap and f"{gap}, and approval cannot be undone{remedy and f'. {remedy}'}")

    def _describe_approval(self) -> str:
        """Say that an upgrade's approval is final, and what it does about its snapshot."""
        state, wait = self.cluster_state, self.task.canary_wait
        if self.task.kind is not TaskKind.UPGRADING or wait is None:
            return ""
        effect = ""
        if risk := self._describe_approval_risk():
            effect = as_message(to_sentence(risk))
        elif self.task.plan.snapshot and any(node.canary and node.spare for node in self.task.plan.nodes):
            effect = "An approval takes no new snapshot, because the spare node already has shards on the new version."
        elif wait.needs_snapshot_for_approval(state.now):
            effect = "An approval first takes a new snapshot, and takes effect when that is complete."
        return join_text((describe_point_of_no_return(state.snapshots, state.now), effect))

    def _describe_approval_risk(self) -> str:
        """Say why the task last found that an approval must be forced."""
        evidence = {} if self.task.canary_wait is None else self.task.canary_wait.evidence
        if failure := evidence.get(REPOSITORY_FAILURE):
            return f"An approval must be forced, because {failure}"
        obstacle = evidence.get(SNAPSHOT_OBSTACLE)
        return (
            f"An approval must be forced, because Shardlift cannot take a new snapshot: {obstacle}" if obstacle else ""
        )

    def _describe_running_snapshot(self) -> str:
        """Describe the snapshot that an approval would wait for. An unattended task's record may be out of date."""
        name = self.task.waits.evidence.get(RUNNING_SNAPSHOT) if self.task.waits else None
        if not name or self.cluster_state.unattended:
            return ""
        return f"The snapshot {name} is running, and an approval takes effect once it has ended"

    def _find_snapshot_obstacle(self) -> str:
        """Return why `snapshot create` would be refused, or would not provide a backup for the old version."""
        coverage = self.cluster_state.snapshots
        if self._describe_running_snapshot():
            return "another snapshot is running"
        if coverage is None or coverage.missing is None:
            return "it could not read the repositories"
        default = self.task.plan.snapshot.repository if self.task.plan.snapshot else REPOSITORY
        choice = choose_repository(self.cluster_state.cluster, coverage.repositories, default=default)
        return coverage.obstacle or choice.problem

    def summarize_manual_step(self) -> Summary:
        wait = self.task.waits
        assert wait is not None, "a task in this phase has a wait reason"
        node = str(wait.evidence.get("node", ""))
        instructions = read_remedy(wait.evidence, "todo")
        name = as_node_name(node)
        commands = instructions.commands
        phase_fact = Fact("Next", "Shardlift continues automatically", text("when {} has rejoined", name))
        prefix = f"{self._cluster_name} is waiting for {self._audience}"
        if not instructions:  # there is a problem on the hosts
            problem = str(wait.evidence.get("problem", ""))
            headline = text("{}: {}", prefix, as_message(truncate_cause(problem))) if problem else prefix
            detail = as_message(to_sentence(problem or f"Waiting for {wait.reason}"))
            return self._build_summary(headline, detail, phase_fact, required_action="Yes", reason="Immediately")
        instruction = _refer_to_commands(instructions)
        came_back = "came_back_as" in wait.evidence
        if get_absent_nodes(self.task).get(node) is not Absence.DUE and not came_back:
            headline = text("{} is waiting for {} to rejoin", self._cluster_name, name)
            hint = as_message(f"If the work on its host was interrupted, {instruction}.")
            summary = self._build_summary(headline, hint, phase_fact, required_action="Only if it does not rejoin")
            return replace(summary, commands=commands)
        instruction = f"it rejoined with its old version: {instruction}" if came_back else instruction
        headline = text("{}: {} on {}", prefix, "run this command" if commands else "complete this step", name)
        reason = text("{} keeps serving requests until you stop it", name)
        summary = self._build_summary(
            headline,
            as_message(to_sentence(instruction)),
            phase_fact,
            *self._pause,
            required_action="Yes",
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
            text("{} paused it {}.", record.actor, format_time_phrase(record.at, self.cluster_state.now))
            if record and by_operator
            else reason
        )
        mixed = ", and the cluster runs two versions" if self.cluster_state.has_mixed_versions else ""
        meanwhile = f"Until then, rebalancing stays disabled{mixed}." if self.task.begun_at else ""
        approval = self._describe_approval() if self.cluster_state.waiting_canary else ""
        if self.task.approval_pending:
            approval = "The canary's approval is pending. It takes effect after a resume, and cannot be undone then."
        detail = join_text((self._describe_closed_gates() or who, meanwhile, approval))
        phase_fact = self._build_remaining_time_fact("After resuming", format_count(self._remaining_nodes, "more node"))
        return self._build_summary(
            headline,
            detail,
            phase_fact,
            self._make_action(ActionKind.RESUME, main=True),
            *self._iter_canary_decisions(),
            required_action="Yes",
            reason="The task does not continue automatically",
        )

    def _iter_canary_decisions(self) -> Iterator[SummaryAction]:
        """Yield the actions for the canary at which the task is paused."""
        if (waiting := self.cluster_state.waiting_canary) is not None:
            yield self._build_approval(waiting, main=False)
        if self.cluster_state.can_reject and (canary := self.task.plan.canary):
            yield self._make_action(ActionKind.REJECT, text("Reject {}", as_node_name(canary.name)))


def _refer_to_commands(instructions: Remedy) -> str:
    """Replace the commands in an instruction with references to the list below it, unless several are all short."""
    if len(instructions.commands) == 1:
        return instructions.replace(f"`{instructions.commands[0]}`", "the command below")
    instruction: str = instructions
    for number, line in enumerate(instructions.commands if any(map(is_script, instructions.commands)) else (), 1):
        instruction = instruction.replace(f"`{line}`", f"command {number} below")
    return instruction
