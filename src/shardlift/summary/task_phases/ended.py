"""Summaries of a task that has succeeded, failed, or been aborted or undone."""

from dataclasses import replace

from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.messages.remedy import read_remedy
from shardlift.model import StepRow, TaskKind
from shardlift.model.downtime import find_downtime_start, has_left_cluster_down, measure_downtime_s
from shardlift.model.time_series import LoadCounters
from shardlift.planning.estimates.transfer_progress import (
    count_bytes_moved,
    estimate_transfer_rate,
    iter_evacuation_progress,
)
from shardlift.planning.gates import GATES
from shardlift.summary.cluster_summary import create_finding_step, make_check_upgrade_action
from shardlift.summary.data import ActionKind, Fact, Step, Summary, SummaryState
from shardlift.summary.facts import (
    build_action_required_fact,
    describe_client_impact,
    describe_node_versions,
)
from shardlift.summary.failure import (
    describe_failed_step,
    get_failure_log,
    get_full_failure_cause,
    get_log_excerpt,
    get_short_failure_cause,
    list_awaited_nodes,
)
from shardlift.summary.task_phases.summarizer import TaskSummarizer
from shardlift.summary.task_phases.waiting import describe_closed_gate
from shardlift.summary.undo_summary import summarize_undone_upgrade
from shardlift.summary.wording import (
    as_advice,
    as_message,
    as_node_name,
    format_bytes,
    format_count,
    format_ms,
    format_node_list,
    format_time_phrase,
    format_timespan,
    join_text,
    text,
    to_sentence,
    truncate_cause,
)


class EndedTaskSummarizer(TaskSummarizer):
    """Summarizes a task that has succeeded, failed, or been aborted or undone."""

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
            return self._build_summary(headline, "", phase_fact, retry, required_action="Yes")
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
        runs = next((node.version for node in cluster_state.reading.nodes if node.name == row.node), None)
        state = text("{} is running {}.", name, runs) if runs else ""
        if row.node in cluster_state.down_nodes:
            state = text("{} is down.", name)
        if (
            cluster_state.reading.health is None
            and has_left_cluster_down(self.task)
            and (since := find_downtime_start(self.task))
        ):
            now = "is still down" if cluster_state.reading.problem else "may still be down"
            state = text("The cluster went down {}, and {}.", format_time_phrase(since, cluster_state.now), now)
        detail = text("The {} has stopped. {}", self._kind_label, state)
        summary = self._build_summary(
            headline, detail, phase_fact, required_action="Yes", reason="The task does not continue automatically"
        )
        steps = (*self._build_remedy_steps(row), Step("Then retry the task", actions=(retry,)))
        if returned := self._list_returned_nodes(row):
            verb = "has" if len(returned) == 1 else "have"
            steps = (
                Step("Retry the task", text("{} {} rejoined.", format_node_list(returned), verb), actions=(retry,)),
            )
        return replace(
            summary,
            steps=steps,
            log=get_log_excerpt(row),
            cause=get_full_failure_cause(row),
            error="\n".join((f"{self._cluster_name}: {row.node}: {row.name}: {row.desc}", *log)),
        )

    def _list_returned_nodes(self, row: StepRow) -> list[str]:
        """Return the nodes whose absence has failed the sub-step, if all of them have rejoined since."""
        absent = list_awaited_nodes(row)
        reading = self.cluster_state.reading
        is_current = row.end is not None and reading.at >= row.end
        return absent if is_current and {*absent} <= {node.name for node in reading.nodes} else []

    def _build_remedy_steps(self, row: StepRow) -> tuple[Step, ...]:
        cluster = self.cluster_state.cluster
        if (option := str(row.evidence.get("jvm_option", ""))) and not get_cluster_type(cluster.driver).is_provisioned:
            files = f"{self.cluster_state.config_dir}/jvm.options"
            find = command("sudo grep -rn -e {} {} {}", option.lstrip("+-"), files, f"{files}.d/")
            find = find if self.cluster_state.config_dir else ""
            return (Step(text("Find the option on {}, and remove it", as_node_name(row.node)), command=find),)
        raw_findings = row.evidence.get("findings")
        findings = raw_findings[:3] if isinstance(raw_findings, list) else []
        steps = [create_finding_step(entry) for entry in findings]
        for at, finding in enumerate(findings):
            if finding.get("rule") in GATES:
                steps[at] = replace(steps[at], title=describe_closed_gate(finding).removesuffix("."))
        error = str(row.evidence.get("error", ""))
        remedy = str(row.evidence.get("remedy", "fix the cause"))
        if self.cluster_state.undone_by and "commands" not in row.evidence:  # stored by an earlier release
            remedy = remedy.partition(" then retry")[0].rstrip(",;")
        error = (
            "" if get_short_failure_cause(row) == get_full_failure_cause(row) else error
        )  # a short cause is already in the headline
        advice = join_text((as_message(to_sentence(error)) if error else "", as_advice(remedy) if remedy else ""))
        title = "Review the failure" if "fix the cause" in advice.lower() else "Fix the cause"
        return tuple(steps) or (Step(title, advice, commands=read_remedy(row.evidence).commands),)

    def summarize_undone_task(self) -> Summary:
        row = self.cluster_state.failure
        return summarize_undone_upgrade(
            self.cluster_state,
            self._target,
            self._find_audit_record("reject") or self._find_audit_record("abort"),
            self._build_remedy_steps(row) if row else (),
        )

    def summarize_aborted_task(self) -> Summary:
        cluster_state = self.cluster_state
        task = self.task
        by = self._find_audit_record("abort")
        done = f"{len(cluster_state.finished_nodes)} of {format_count(len(task.total), 'node')}"
        headline = text("{}: the {} ended after {}", self._cluster_name, self._kind_label, done)
        ended = text("{} aborted it {}.", by.actor, format_time_phrase(by.at, cluster_state.now)) if by else ""
        row = cluster_state.failure
        cause = (
            text("{} had failed: {}", as_node_name(row.node), as_message(to_sentence(get_short_failure_cause(row))))
            if row
            else ""
        )
        now = (
            ""
            if cluster_state.superseded or cluster_state.reading.health is None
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
        down_s = measure_downtime_s(task, cluster_state.undone_upgrade)
        refused = total.refused if total is not None and total != LoadCounters() and down_s is None else None
        result += "" if down_s is None else f". It was down for {format_timespan(down_s)}"
        if refused is not None and (refused or series.is_complete):
            result += (
                f". Nodes rejected {format_count(refused, 'request')}" if refused else ". No requests were rejected"
            )
        by = next((record for record in reversed(self.records) if record.accepted), None)
        ended = task.ended_at or cluster_state.now
        who = by.actor if by is not None and by.is_start_request else self._wording.requester
        path = cluster_state.path
        started = format_time_phrase(path.created_at if path else task.created_at, cluster_state.now)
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
