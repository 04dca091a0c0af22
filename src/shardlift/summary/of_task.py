"""Task summaries for each phase."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from shardlift.hosts.kinds import kind_of
from shardlift.model import StepRow, StepStatus, SubStep, Task, TaskKind, Wait, WaitAction, paused
from shardlift.model.downtime import down_since, downtime_s, left_down
from shardlift.model.task import NEW_IMAGE
from shardlift.model.time_series import Served
from shardlift.planning.estimates.bytes_moved import bytes_left, bytes_moved, bytes_per_s, evacuations
from shardlift.planning.gates import GATES
from shardlift.summary.data import Action, ActionKind, AuditRecord, Fact, State, Step, Summary
from shardlift.summary.facts import last_snapshot, must_act, releases, users, version
from shardlift.summary.failure import around_cause, cause_of, log_of, what_failed, whole_cause
from shardlift.summary.kept_files import why_returned
from shardlift.summary.modes import RollingWording, choose_wording
from shardlift.summary.of_cluster import check_upgrade, create_finding_step
from shardlift.summary.of_undone import undone_summary
from shardlift.summary.pace import usual_s
from shardlift.summary.phase import Absence, Phase, away_nodes
from shardlift.summary.standing import Standing
from shardlift.summary.way_back import describe_point_of_no_return, describe_snapshot_gap
from shardlift.summary.wording import (
    NOUNS,
    about,
    at_time,
    count,
    cut,
    joined,
    message,
    ms,
    named,
    part_of,
    roughly,
    sentence,
    size,
    some,
    span,
    text,
    when,
)
from shardlift.text.printed import command
from shardlift.text.remedy import read_remedy

_HOSTS_MAX, _LATE_S = 3, 60


def task_summary(standing: Standing, records: Sequence[AuditRecord], *, may_act: bool) -> Summary:
    """Summarize a task. `records` are its audit records, newest first."""
    assert standing.task is not None, "the caller has looked"
    teller = _Teller(standing, standing.task, records, may_act)
    return _SUMMARIES[standing.phase](teller) if standing.undone_by is None else teller.undone()


def ends_in_s(standing: Standing) -> float | None:
    """Return the estimated seconds remaining, or None if that depends on an operator or an external event."""
    task = standing.task
    if task is None or standing.phase not in {Phase.RUNS, Phase.WINDOW} or standing.trouble is not None:
        return None
    asks = task.policy.by_hand or task.plan.downtime or (task.policy.canary and not task.approved)
    return None if asks or standing.eta is None else standing.eta.left_s


def back_soon(standing: Standing) -> str:
    """Return a suffix such as ", and should be back in about 2 minutes". Empty if the plan has no estimate."""
    task = standing.task
    if task is None or task.plan.downtime_s is None or task.policy.by_hand or standing.phase is not Phase.RUNS:
        return ""
    left_s = task.plan.downtime_s - (standing.now - (down_since(task) or standing.now)).total_seconds()
    if left_s > 0:
        return text(", and should be back in {}", about(left_s))
    return text(", but is taking {} longer than expected", roughly(-left_s)) if -left_s >= _LATE_S else ""


def doing(row: StepRow, new: str = "") -> str:
    """Describe what a node is doing in a sub-step. `new` is its target version."""
    return (
        "preparing" if row.order < SubStep.NODE_SHUTDOWN
        else "stopping" if row.order == SubStep.NODE_SHUTDOWN
        else f"down{new and ', installing '}{new}" if row.order < SubStep.NODE_START
        else f"starting{new and ' with '}{new}" if row.order == SubStep.NODE_START
        else "recovering"
    )  # fmt: skip


def closed_gates(waits: Wait | None) -> list[str]:
    """Return the `--gate` names of the gates that are blocking a task."""
    return [GATES[rule] for rule in waits.rules if rule in GATES] if waits else []


def _closed(finding: Mapping[str, str]) -> str:
    gate = f"The gate {GATES[rule]}" if (rule := finding.get("rule", "")) in GATES else "A gate"
    return text("{} is closed at {}: {}.", gate, named(finding["subject"]), message(finding["evidence"]))


@dataclass(frozen=True)
class _Teller:
    """Builds a task's summary, with one method per phase."""

    standing: Standing
    task: Task
    records: Sequence[AuditRecord]
    may_act: bool

    @property
    def _name(self) -> str:
        return self.standing.cluster.name

    @property
    def _you(self) -> str:
        return "you" if self.may_act else "an operator"

    @property
    def _target(self) -> str:
        return self._wording.target

    @property
    def _wording(self) -> RollingWording:
        return choose_wording(self.standing, self.task)

    @property
    def _left(self) -> int:
        return len(self.task.total) - len(self.standing.done)

    def _action(self, kind: ActionKind, label: str = "", *, main: bool = False) -> Action:
        how = command("shardlift task {} {}", kind, self.task.id)
        return Action(kind, label or kind.capitalize(), how, main, self.task.cluster_id, task_id=self.task.id)

    def _by(self, action: str) -> AuditRecord | None:
        return next((one for one in self.records if one.action == action and one.accepted), None)

    def _requester(self, action: str) -> str:
        return record.who if (record := self._by(action)) else "an operator"

    def _summary(
        self, said: str, detail: str, third: Fact, *actions: Action, act: str = "No", why: str = ""
    ) -> Summary:
        standing = self.standing
        first = must_act(standing, may_act=self.may_act, answer=act, why=why)
        return Summary(standing.state, said, detail, actions, (first, users(standing), third, version(standing)))

    def _after(self, label: str, why: str) -> Fact:
        eta = self.standing.eta
        return Fact(label, text("{} remaining", about(eta.left_s)), why) if eta else Fact(label, why)

    # Active phases

    def prepares(self) -> Summary:
        waits = self.task.waits
        assert waits is not None, "that is this phase"
        hosts = found if isinstance(found := waits.evidence.get("hosts"), dict) else {}
        busy = [text("{}: {}", named(node), what) for node, what in list(hosts.items())[:_HOSTS_MAX]]
        more = count(len(hosts) - len(busy), "more host") if len(hosts) > len(busy) else ""
        now = text("{}.", joined((*busy, more), "; ")) if hosts else message(f"Waiting for {waits.reason}.")
        third = Fact("Nodes remaining", str(self._left), "No node stops until all hosts are ready")
        said = text("{}: preparing the hosts for the {}", self._name, self._noun)
        return self._summary(said, now, third, self._action(ActionKind.PAUSE))

    def runs(self) -> Summary:
        standing = self.standing
        if not self._wording.is_node_by_node:
            return self._runs_together()
        if self.task.rejected:
            said = text("{}: ending the upgrade and reverting the canary {}", self._name, some(self.task.current))
            return self._summary(said, "", Fact("Next", "It rejoins empty", "with its old version"))
        said = text("{}: {}", self._name, self._wording.activity)
        if (left_s := ends_in_s(standing)) is not None:
            end = when(standing.now + timedelta(seconds=left_s), standing.now)
            said = text("{}, {} remaining ({})", said, about(left_s), end)
        elif (moving_s := self._moving_s()) is not None:
            said = text("{}. Relocating its data will take {}", said, about(moving_s))
        asks = self.task.policy.canary and not self.task.approved
        why = "The canary will need approval soon" if asks else ""
        pause = (self._action(ActionKind.PAUSE),) if self._wording.can_pause else ()
        return self._summary(said, self._now(), self._progress(), *pause, why=why)

    def _runs_together(self) -> Summary:
        """Summarize a running full-cluster restart. It cannot be paused, because all nodes are in one batch."""
        standing, task = self.standing, self.task
        said = text("{}: {}", self._name, self._wording.activity)
        if standing.in_downtime:
            to = f" to {self._target}" if task.kind in NEW_IMAGE else ""
            said = text("{} is down as planned for the {}{}{}", self._name, self._noun, to, back_soon(standing))
        expected = "" if task.plan.downtime_s is None else text("{} expected", span(task.plan.downtime_s))
        since, took_s = down_since(task), downtime_s(task, standing.undone)
        so_far = "Not yet" if since is None else text("Since {}", when(since, standing.now))
        third = Fact("Downtime", so_far if took_s is None else span(took_s), expected)
        return self._summary(said, joined((why_returned(standing) if task.plan.automatic else "", self._now())), third)

    def _moving_s(self) -> float | None:
        speed, left = bytes_per_s(self.task, self.standing.now), bytes_left(self.task)
        return left / speed if speed and left >= 60 * speed else None

    def _now(self) -> str:
        rows = [row for row in self.task.steps if row.status is StepStatus.RUNNING]
        if not rows:
            return "Preparing the next step."
        row = rows[0]
        waits = text(" Waiting for {}.", message(row.waits.reason)) if row.waits is not None else ""
        if row.work_done:
            return text("All nodes are done. Restoring the cluster settings.{}", waits)
        moved, left = next(((gone, left) for one, gone, left in evacuations(self.task) if one is row), (0, 0))
        if left:
            so_far = part_of(moved, moved + left)
            return text("Evacuating {}: {}. The node is still serving requests.", named(row.node), so_far)
        does = doing(row, self._target if self.task.kind in NEW_IMAGE else "")
        more = f", along with {count(len(rows) - 1, 'other node')}" if len(rows) > 1 else ""
        return text("{} is {}{}.{}", named(row.node), does, more, waits)

    def _progress(self) -> Fact:
        task, now = self.task, self.standing.now
        if left := bytes_left(task):
            speed = bytes_per_s(task, now)
            pace = text(", at {}/s", size(speed)) if speed else ""
            return Fact("Data moved", size(bytes_moved(task)), text("{} remaining{}", size(left), pace))
        each_s, done = usual_s(task, self.standing.done, now), count(len(self.standing.done), "node")
        if each_s is None or task.begun_at is None:
            return Fact("Speed", "Unknown", "Available after the first node")
        return Fact("Speed", text("{} per node", span(each_s)), text("{} since {}", done, when(task.begun_at, now)))

    def pauses(self) -> Summary:
        current = self.task.current
        where = text("after {}", some(current)) if current else "before the next node"
        said = text("{} will pause {}, as requested by {}", self._name, where, self._requester("pause"))
        third = Fact("Next", "Paused", "until it is resumed")
        return self._summary(said, self._now(), third, self._action(ActionKind.RESUME))

    def ends(self) -> Summary:
        who = self._requester("abort")
        said = text("{}: aborting the {} at the next safe point, as requested by {}", self._name, self._noun, who)
        now = self._now() if self.task.current else "No node is in progress."
        return self._summary(said, now, Fact("Next", "Shardlift restores all settings"))

    @property
    def _noun(self) -> str:
        return NOUNS[self.task.kind]

    # Waits that end automatically

    @property
    def _goes_on(self) -> str:
        return "continue" if self.task.begun_at else "start"

    def window(self) -> Summary:
        task, now = self.task, self.standing.now
        opens = at_time(at, now) if (at := self.standing.opens_at) else "later"
        hours = " or ".join(map(str, task.policy.windows))
        third = Fact("Nodes remaining", str(self._left), "Each starts only during a maintenance window")
        said = text("{} will {} automatically {}", self._name, self._goes_on, opens)
        return self._summary(said, f"Waiting for its maintenance window: {hours}.", third)

    def limits(self) -> Summary:
        gates = self.task.policy.gates
        third = Fact("Timeout", "The task pauses", text("after {}", roughly(gates.wait_timeout_s)) if gates else "")
        said = text("{} will {} automatically when its gates open", self._name, self._goes_on)
        return self._summary(said, self._over_limits(), third)

    def _over_limits(self) -> str:
        found = self.task.waits.evidence.get("findings") if self.task.waits else None
        return joined(map(_closed, found[:3])) if isinstance(found, list) else ""

    def queue(self) -> Summary:
        before = count(self.task.queue_position or 1, "cluster")
        third = Fact("Queue", f"After {before}", "SHARDLIFT_PROJECT_CLUSTERS_MAX limits concurrent tasks")
        return self._summary(text("{} is queued, and will {} automatically", self._name, self._goes_on), "", third)

    def unreached(self) -> Summary:
        assert self.task.between_nodes is not None, "that is this phase"
        reason = message(f"Waiting for {self.task.between_nodes.reason}.")
        said = text("{} is waiting, because the cluster or one of its hosts is unreachable", self._name)
        act, why = "If this persists", "Shardlift retries automatically"
        if self.standing.in_downtime:
            act, why = "Yes", "The cluster stays down until then"
        return self._summary(said, reason, Fact("Nodes remaining", str(self._left)), act=act, why=why)

    # Waits for an operator

    def approval(self) -> Summary:
        standing = self.standing
        node = next(node.name for node in self.task.plan.nodes if node.canary)
        one, since = named(node), self.task.steps_of(node)[SubStep.CLUSTER_REJOIN].begin or standing.now
        evidence = {} if self.task.waits is None else self.task.waits.evidence
        empty = evidence.get("copies_held") == 0
        risk = (
            "It holds no data yet, so no data is at risk until you approve it."
            if empty
            else "It receives no shards until then."
        )
        detail = text("{} It has been waiting since {}.", risk, when(since, standing.now))
        then = count(self._left - 1, "more node")
        approve = self._action(ActionKind.APPROVE, text("Approve {}", named(node)), main=True)
        third = self._after("After approval", then)
        said = text("{} is waiting for approval: the canary {} is running {}", self._name, one, self._target)
        missing = str(evidence.get("missing_replicas", ""))
        if missing:
            detail = text("{} {}", detail, sentence(missing))
        can_reject = self.task.waits is not None and WaitAction.REJECT in self.task.waits.actions and empty
        why = "Approve or reject the canary" if can_reject else "Approve the canary"
        why += " soon, because replicas are missing" * bool(missing)
        is_final = self.task.kind is TaskKind.UPGRADING
        gap = describe_snapshot_gap(standing.snapshots) if is_final else ""
        actions = [replace(approve, confirmation=gap and f"{gap}, and approval cannot be undone")]
        if can_reject:
            actions.append(self._action(ActionKind.REJECT, text("Reject {}", one)))
            detail = text("{} Rejecting it reverts it to its old version, and ends the upgrade.", detail)
        if not is_final:
            return self._summary(said, detail, third, *actions, act="Yes", why=why)
        detail = joined((detail, describe_point_of_no_return(standing.snapshots, standing.now)))
        summary = self._summary(said, detail, third, *actions, act="Yes", why=why)
        return replace(summary, facts=(*summary.facts, last_snapshot(standing.snapshots, standing.now)))

    def by_hand(self) -> Summary:
        waits = self.task.waits
        assert waits is not None, "that is this phase"
        node, todo = str(waits.evidence.get("node", "")), read_remedy(waits.evidence, "todo")
        one, commands = named(node), todo.commands
        third = Fact("Next", "Shardlift continues automatically", text("when {} has rejoined", one))
        asks = f"{self._name} is waiting for {self._you}"
        if not todo:  # there is a problem on the hosts
            problem = str(waits.evidence.get("problem", ""))
            said = text("{}: {}", asks, message(cut(problem))) if problem else asks
            detail = message(sentence(problem or f"Waiting for {waits.reason}"))
            return self._summary(said, detail, third, act="Yes", why="Immediately")
        words = todo if len(commands) != 1 else todo.replace(f"`{commands[0]}`", "the command below")
        came_back = "came_back_as" in waits.evidence
        if away_nodes(self.task).get(node) is not Absence.DUE and not came_back:
            said = text("{} is waiting for {} to rejoin", self._name, one)
            again = message(f"If the work on its host was interrupted, {words}.")
            summary = self._summary(said, again, third, act="Only if it does not rejoin")
            return replace(summary, commands=commands)
        words = f"it rejoined with its old version: {words}" if came_back else words
        said = text("{}: {} on {}", asks, "run this command" if commands else "complete this step", one)
        why = text("{} keeps serving requests until you stop it", one)
        summary = self._summary(
            said, message(sentence(words)), third, self._action(ActionKind.PAUSE), act="Yes", why=why
        )
        return replace(summary, commands=commands)

    def paused(self) -> Summary:
        by, done = self._by("pause"), len(self.standing.done)
        where = f"after node {done} of {len(self.task.total)}" if done else "before its first node"
        where = text("at {}", some(self.task.current)) if self.task.current else where
        said = text(
            "{} is paused {} until {} it", self._name, where, "you resume" if self.may_act else "an operator resumes"
        )
        reason = message(f"Waiting for {self.task.waits.reason}.") if self.task.waits else ""
        asked = by is not None and self.task.waits == paused(self.task.id)  # not by a gate or a backup restore
        who = text("{} paused it {}.", by.who, at_time(by.at, self.standing.now)) if by and asked else reason
        mixed = ", and the cluster runs two versions" if self.standing.is_mixed else ""
        meanwhile = f"Until then, rebalancing stays disabled{mixed}." if self.task.begun_at else ""
        detail = joined((self._over_limits() or who, meanwhile))
        third = self._after("After resuming", count(self._left, "more node"))
        resume = self._action(ActionKind.RESUME, main=True)
        return self._summary(said, detail, third, resume, act="Yes", why="The task does not continue automatically")

    def failed(self) -> Summary:
        standing, row = self.standing, self.standing.failure
        retry = self._action(ActionKind.RETRY, main=True)
        third = Fact("After a retry", f"{count(self._left, 'node')} remaining", "It continues where it stopped")
        if row is None:
            said = text("{}: the {} failed. {}", self._name, self._noun, message(cut(self.task.fail_message or "")))
            return self._summary(said, "", third, retry, act="Yes")
        one, cause, log = named(row.node), cause_of(row), log_of(row)
        said = text("{}: {} {}. {}", self._name, one, what_failed(row), message(sentence(cause).removesuffix(".")))
        runs = next((node.version for node in standing.seen.nodes if node.name == row.node), None)
        state = text("{} is running {}.", one, runs) if runs else ""
        if row.node in standing.down:
            state = text("{} is down.", one)
        if standing.seen.health is None and left_down(self.task) and (since := down_since(self.task)):
            now = "is still down" if standing.seen.problem else "may still be down"
            state = text("The cluster went down {}, and {}.", at_time(since, standing.now), now)
        detail = text("The {} has stopped. {}", self._noun, state)
        summary = self._summary(said, detail, third, act="Yes", why="The task does not continue automatically")
        todo = (*self._remedies(row), Step("Then retry the task", actions=(retry,)))
        return replace(
            summary,
            steps=todo,
            log=around_cause(row),
            cause=whole_cause(row),
            error="\n".join((f"{self._name}: {row.node}: {row.name}: {row.desc}", *log)),
        )

    def _remedies(self, row: StepRow) -> tuple[Step, ...]:
        cluster = self.standing.cluster
        if (option := str(row.evidence.get("jvm_option", ""))) and not kind_of(cluster.driver).created:
            files = f"{self.standing.config}/jvm.options"
            find = command("sudo grep -rn -e {} {} {}", option.lstrip("+-"), files, f"{files}.d/")
            find = find if self.standing.config else ""
            return (Step(text("Find the option on {}, and remove it", named(row.node)), command=find),)
        found = row.evidence.get("findings")
        findings = found[:3] if isinstance(found, list) else []
        todo = [create_finding_step(one) for one in findings]
        for at, one in enumerate(findings):
            if one.get("rule") in GATES:
                todo[at] = replace(todo[at], title=_closed(one).removesuffix("."))
        error, remedy = str(row.evidence.get("error", "")), str(row.evidence.get("remedy", "fix the cause"))
        if self.standing.undone_by and "commands" not in row.evidence:  # stored by an earlier release
            remedy = remedy.partition(" then retry")[0].rstrip(",;")
        error = "" if cause_of(row) == whole_cause(row) else error  # a short cause is already in the headline
        advice = message(" ".join(map(sentence, filter(None, (error, remedy)))))
        title = "Review the failure" if "fix the cause" in advice.lower() else "Fix the cause"
        return tuple(todo) or (Step(title, advice, commands=read_remedy(row.evidence).commands),)

    # Final phases

    def undone(self) -> Summary:
        row = self.standing.failure
        return undone_summary(self.standing, self._target, self._by("reject"), self._remedies(row) if row else ())

    def stopped(self) -> Summary:
        standing, task, by = self.standing, self.task, self._by("abort")
        done = f"{len(standing.done)} of {count(len(task.total), 'node')}"
        said = text("{}: the {} ended after {}", self._name, self._noun, done)
        ended = text("{} aborted it {}.", by.who, at_time(by.at, standing.now)) if by else ""
        row = standing.failure
        cause = text("{} had failed: {}", named(row.node), message(sentence(cause_of(row)))) if row else ""
        now = "" if standing.superseded or standing.seen.health is None else f"Currently, {releases(standing)}."
        label = "Upgrade the remaining nodes" if standing.done else "Plan a new upgrade"
        rest = check_upgrade(standing.cluster, label, standing.reference or task.image_id)
        can_continue = task.kind is TaskKind.UPGRADING and not (standing.superseded or standing.cluster.kept)
        actions = (rest,) if can_continue else ()
        summary = self._summary(said, joined((ended, cause, now)), Fact("Nodes done", done), *actions)
        return replace(summary, state=State.UNKNOWN if standing.trouble is None else State.TROUBLE)

    def _moved(self) -> Fact:
        """Return the total data moved, and how much of it was evacuation.

        A plan counts only evacuation, while the total also includes shard recovery and rebalancing.
        """
        task = self.task
        total, evacuated = bytes_moved(task), sum(gone for _, gone, _ in evacuations(task))
        if size(total) != size(evacuated):
            first = text("{} evacuated; the rest is", size(evacuated)) if evacuated else "All of it is"
            return Fact("Data moved", size(total), text("{} recovery and rebalancing", first))
        speed = bytes_per_s(task, task.ended_at or self.standing.now)
        return Fact("Data moved", size(total), text("at {}/s", size(speed)) if speed else "")

    def done(self) -> Summary:
        standing, task, series = self.standing, self.task, self.standing.series
        nodes, total = count(len(task.total), "node"), series.total
        result = self._wording.result
        down_s = downtime_s(task, standing.undone)
        refused = total.refused if total is not None and total != Served() and down_s is None else None
        result += "" if down_s is None else f". It was down for {span(down_s)}"
        if refused is not None and (refused or series.is_whole):
            result += f". Nodes rejected {count(refused, 'request')}" if refused else ". No requests were rejected"
        by, ended = next((one for one in reversed(self.records) if one.accepted), None), task.ended_at or standing.now
        who = by.who if by is not None and by.begins else self._wording.requester
        started, finished = at_time(task.created_at, standing.now), at_time(ended, standing.now)
        detail = text("{} started the {} {}. It finished {}.", who, self._noun, started, finished)
        took_s = (ended - (task.begun_at or task.created_at)).total_seconds()
        facts = [
            Fact("Duration", span(took_s), nodes),
            self._moved() if down_s is None else Fact("Downtime", span(down_s)),
        ]
        slowest = series.slowest.load.search_ms if series.slowest and series.slowest.load else None
        if slowest is not None:
            level = series.before.search_ms if series.before else None
            facts.append(Fact("Slowest searches", ms(slowest), "" if level is None else text("{} before", ms(level))))
        if refused is not None:
            how = "as counted by the nodes" if series.is_whole else "during the monitored period"
            facts.append(Fact("Rejected requests", f"{refused:,}", how))
        detail = joined((self._wording.result_note, detail))
        if standing.trouble is not None:
            facts[2:] = (must_act(standing, may_act=self.may_act), users(standing))
        notes = message(f" Note: {task.fail_message}.") if task.fail_message else ""
        state = State.OK if standing.trouble is None else State.TROUBLE
        return Summary(state, text("{} {}", self._name, result), text("{}{}", detail, notes), facts=tuple(facts))


_SUMMARIES: Mapping[Phase, Callable[[_Teller], Summary]] = {
    Phase.PREPARES: _Teller.prepares,
    Phase.RUNS: _Teller.runs,
    Phase.PAUSES: _Teller.pauses,
    Phase.ENDS: _Teller.ends,
    Phase.WINDOW: _Teller.window,
    Phase.LIMITS: _Teller.limits,
    Phase.QUEUE: _Teller.queue,
    Phase.UNREACHED: _Teller.unreached,
    Phase.APPROVAL: _Teller.approval,
    Phase.BY_HAND: _Teller.by_hand,
    Phase.PAUSED: _Teller.paused,
    Phase.FAILED: _Teller.failed,
    Phase.STOPPED: _Teller.stopped,
    Phase.DONE: _Teller.done,
}
