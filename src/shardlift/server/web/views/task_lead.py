"""The main card of a task, for each state that it can be in."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from urllib.parse import urlencode

from markupsafe import Markup

from shardlift.execution.nodes.log_cause import cause_in
from shardlift.hosts.kinds import kind_of
from shardlift.model import StepRow, StepStatus, SubStep, Task, TaskKind, paused
from shardlift.model.time_series import Served
from shardlift.planning.estimates.bytes_moved import bytes_left, bytes_moved, bytes_per_s, evacuations
from shardlift.server.web.views.history import AuditRecord
from shardlift.server.web.views.lead import Button, Fact, Lead, Todo, must_act, releases, users, version
from shardlift.server.web.views.nodes import usual_s
from shardlift.server.web.views.standing import Standing, State, Work
from shardlift.server.web.views.words import (
    NOUNS,
    about,
    at_time,
    count,
    cut,
    joined,
    ms,
    part_of,
    release,
    rich,
    roughly,
    sentence,
    size,
    span,
    text,
    when,
)
from shardlift.text.printed import command

_VERBS = {
    TaskKind.UPGRADING: "upgrades",
    TaskKind.AZ_MIGRATION: "moves",
    TaskKind.REPLACING: "replaces",
    TaskKind.REBOOTING: "restarts",
}
_RESULTS = {
    TaskKind.AZ_MIGRATION: "has moved {}",
    TaskKind.REPLACING: "has replaced {}",
    TaskKind.REBOOTING: "has restarted {}",
}
_LOG_LINES = 12
_OPTION = re.compile(r"Unrecognized VM option '([\w+-]+)")
_COMMAND = re.compile(r"`([^`]+)`")


def task_lead(standing: Standing, records: Sequence[AuditRecord], *, may_act: bool) -> Lead:
    """Return the card of the task. `records`: what people have done to it, the newest first."""
    assert standing.task is not None, "the caller has looked"
    return _LEADS[standing.work](_Teller(standing, standing.task, records, may_act))


def ends_in_s(standing: Standing) -> float | None:
    """Return the seconds until the end, if it comes without a person and without luck."""
    known = standing.work in {Work.RUNS, Work.WINDOW} and standing.trouble is None and standing.eta is not None
    task = standing.task
    asks = task is not None and (task.policy.by_hand or (task.policy.canary and not task.approved))
    return standing.eta.left_s if known and standing.eta is not None and not asks else None


def cause_of(row: StepRow) -> str:
    """Return why a sub-step has failed, in a few words: what the engine's log says, or else Shardlift's error."""
    error = str(row.evidence.get("error") or row.desc)
    logged = cause_in(log_of(row)).removeprefix(": ")
    return cut(logged if logged and logged in error else error)


def log_of(row: StepRow) -> tuple[str, ...]:
    log = row.evidence.get("log")
    return tuple(str(line) for line in log) if isinstance(log, list) else ()


@dataclass(frozen=True)
class _Teller:
    """Says each state of one task."""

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
        target = self.standing.target
        return "the new release" if target is None else release(target.engine, target.version)

    @property
    def _left(self) -> int:
        return len(self.task.total) - len(self.standing.done)

    def _button(self, label: str, action: str, *, main: bool = False) -> Button:
        return Button(label, f"/tasks/{self.task.id}/do/{action}", post=True, main=main)

    def _by(self, action: str) -> AuditRecord | None:
        return next((one for one in self.records if one.action == action and one.accepted), None)

    def _lead(
        self, headline: Markup, detail: str, third: Fact, *buttons: Button, act: str = "No", why: str = ""
    ) -> Lead:
        standing = self.standing
        facts = (
            must_act(standing, may_act=self.may_act, answer=act, why=why),
            users(standing),
            third,
            version(standing),
        )
        return Lead(standing.state, headline, detail, buttons, facts)

    def _after(self, label: str, why: str) -> Fact:
        eta = self.standing.eta
        return Fact(label, text("{} of work", about(eta.left_s)), why) if eta else Fact(label, why)

    # it works

    def runs(self) -> Lead:
        standing, total = self.standing, len(self.task.total)
        number = min(len(standing.done) + 1, total)
        headline = text("{} {} node {} of {}", self._name, _VERBS[self.task.kind], number, total)
        if (left_s := ends_in_s(standing)) is not None:
            end = when(standing.now + timedelta(seconds=left_s), standing.now)
            headline = text("{}, and is done in {} ({})", headline, about(left_s), end)
        elif (moving_s := self._moving_s()) is not None:
            headline = text("{}. Its data alone needs {} more", headline, about(moving_s))
        asks = self.task.policy.canary and not self.task.approved
        why = "But soon: the first node will wait for an approval" if asks else ""
        return self._lead(headline, self._now(), self._progress(), self._button("Pause", "pause"), why=why)

    def _moving_s(self) -> float | None:
        speed, left = bytes_per_s(self.task, self.standing.now), bytes_left(self.task)
        return left / speed if speed and left >= 60 * speed else None

    def _now(self) -> Markup:
        rows = [row for row in self.task.steps if row.status is StepStatus.RUNNING]
        if not rows:
            return Markup("Shardlift prepares the next node.")
        row, names = rows[0], self.standing.names
        waits = text(" It waits for {}.", rich(names.short(row.waits.reason))) if row.waits is not None else ""
        if row.work_done:
            return text("All nodes are done, and Shardlift restores its settings.{}", waits)
        moved, left = next(((gone, left) for one, gone, left in evacuations(self.task) if one is row), (0, 0))
        if left:
            so_far = part_of(moved, moved + left)
            return text("Now {} gives its data to the others: {}. It still answers.", names.one(row.node), so_far)
        new = f" {self._target}" if self.task.kind is TaskKind.UPGRADING else ""
        does = (
            "gets ready" if row.order < SubStep.NODE_SHUTDOWN
            else "stops" if row.order == SubStep.NODE_SHUTDOWN
            else f"is away{new and ', and gets'}{new}" if row.order < SubStep.NODE_START
            else f"starts{new and ' with'}{new}" if row.order == SubStep.NODE_START
            else "catches up"
        )  # fmt: skip
        more = f", as {count(len(rows) - 1, 'other node does', 'other nodes do')}" if len(rows) > 1 else ""
        return text("Now {} {}{}.{}", names.one(row.node), does, more, waits)

    def _progress(self) -> Fact:
        task, now = self.task, self.standing.now
        if left := bytes_left(task):
            speed = bytes_per_s(task, now)
            pace = text(", at {} a second", size(speed)) if speed else ""
            return Fact("Data moved", size(bytes_moved(task)), text("{} are left{}", size(left), pace))
        each_s, done = usual_s(self.standing, task), count(len(self.standing.done), "node")
        if each_s is None or task.begun_at is None:
            return Fact("Pace", "Not known yet", "The first node shows it")
        return Fact("Pace", text("{} a node", span(each_s)), text("{} since {}", done, when(task.begun_at, now)))

    def pauses(self) -> Lead:
        by, current = self._by("pause"), self.task.current
        where = text("after {}", self.standing.names.some(current)) if current else "before the next node"
        headline = text("{} pauses {}, as {} asked", self._name, where, by.who if by else "someone")
        third = Fact("Then", "It waits", "until someone resumes it")
        return self._lead(headline, self._now(), third, self._button("Resume", "resume"))

    def ends(self) -> Lead:
        by = self._by("abort")
        headline = text(
            "{} ends its {} at the next safe point, as {} asked", self._name, self._noun, by.who if by else "someone"
        )
        return self._lead(headline, self._now(), Fact("Then", "Shardlift restores all settings"))

    @property
    def _noun(self) -> str:
        return NOUNS[self.task.kind]

    # it waits by itself

    def window(self) -> Lead:
        task, now = self.task, self.standing.now
        opens = at_time(task.hold_until, now) if task.hold_until else "in its next hours"
        hours = " or ".join(map(str, task.policy.windows))
        third = Fact("Nodes left", str(self._left), "Each begins only in these hours")
        return self._lead(
            text("{} continues by itself {}", self._name, opens),
            f"All is well. Its nodes may only begin in these hours: {hours}.",
            third,
        )

    def limits(self) -> Lead:
        gates = self.task.policy.gates
        third = Fact("If that lasts", "It pauses", text("after {}", roughly(gates.wait_timeout_s)) if gates else "")
        return self._lead(text("{} continues by itself when it is calm again", self._name), self._over_limits(), third)

    def _over_limits(self) -> Markup:
        found = self.task.waits.evidence.get("findings") if self.task.waits else None
        seen = [f"{one['subject']}: {one['evidence']}" for one in found] if isinstance(found, list) else []
        return rich(self.standing.names.short(f"It is above your limits. {'; '.join(seen[:3])}.")) if seen else Markup()

    def queue(self) -> Lead:
        before = count(self.task.queue_position or 1, "cluster")
        third = Fact("Its turn", f"After {before}", "SHARDLIFT_PROJECT_CLUSTERS_MAX says how many work at once")
        return self._lead(text("{} continues by itself when it is its turn", self._name), "All is well.", third)

    def unreached(self) -> Lead:
        assert self.task.between_nodes is not None, "that is this state"
        reason = rich(f"It waits for {self.standing.names.short(self.task.between_nodes.reason)}.")
        headline = text("{} waits, because Shardlift cannot reach it or one of its hosts", self._name)
        return self._lead(
            headline,
            reason,
            Fact("Nodes left", str(self._left)),
            act="If that lasts",
            why="Shardlift tries again by itself",
        )

    # it waits for a person

    def approval(self) -> Lead:
        standing = self.standing
        node = next(node.name for node in self.task.plan.nodes if node.canary)
        one, since = standing.names.one(node), self.task.steps_of(node)[SubStep.CLUSTER_REJOIN].begin or standing.now
        ask = "look at its first new node, then approve it" if self.may_act else "its first new node needs an approval"
        empty = self.task.waits is not None and "takes no shards" in self.task.waits.reason
        detail = text(
            "{} runs {}. {} It has waited since {}.", one, self._target,
            "It holds no data yet, so an error there harms nothing." if empty else "It takes no more data until then.",
            when(since, standing.now),
        )  # fmt: skip
        then = count(self._left - 1, "node follows", "nodes follow")
        approve = self._button(f"Approve {standing.names.short(node)}", "approve", main=True)
        third = self._after("After the approval", then)
        headline = text("{} waits for {}: {}", self._name, self._you, ask)
        missing = "" if self.task.waits is None else str(self.task.waits.evidence.get("missing_replicas", ""))
        if missing:
            detail = text("{} {}", detail, sentence(missing))
        why = "Soon, because replicas are missing" if missing else "There is no hurry"
        return self._lead(headline, detail, third, approve, act="Yes", why=why)

    def by_hand(self) -> Lead:
        waits, names = self.task.waits, self.standing.names
        assert waits is not None, "that is this state"
        node, todo = str(waits.evidence.get("node", "")), str(waits.evidence.get("todo", ""))
        one, commands = names.one(node), tuple(_COMMAND.findall(todo))
        third = Fact("Then", "Nobody confirms anything", text("Shardlift sees that {} is back, and goes on", one))
        asks = f"{self._name} waits for {self._you}"
        if not todo:  # something has gone wrong on the hosts
            reason = names.short(waits.reason.removeprefix("you: "))
            return self._lead(
                text("{}: {}", asks, rich(cut(reason))), rich(sentence(reason)), third, act="Yes", why="Now"
            )
        words = todo if len(commands) != 1 else _COMMAND.sub("the command below", todo)
        if not waits.reason.startswith("you: "):
            headline, again = (
                text("{} waits until {} is back", self._name, one),
                f"If the work there has broken off, {words}.",
            )
            lead = self._lead(headline, rich(again), third, act="Only if it does not come back")
            return replace(lead, commands=commands)
        words = f"it has come back with its old release: {words}" if " came back as " in waits.reason else words
        headline = text("{}: {} on {}", asks, "run this" if commands else "work", one)
        why = text("No hurry: {} works until it is stopped", one)
        lead = self._lead(headline, rich(sentence(words)), third, self._button("Pause", "pause"), act="Yes", why=why)
        return replace(lead, commands=commands)

    def paused(self) -> Lead:
        by, done = self._by("pause"), len(self.standing.done)
        where = f"after node {done} of {len(self.task.total)}" if done else "before its first node is done"
        headline = text(
            "{} is paused {}, until {} it", self._name, where, "you resume" if self.may_act else "an operator resumes"
        )
        reason = rich(f"It waits for {self.task.waits.reason}.") if self.task.waits else ""
        asked = by is not None and self.task.waits == paused(self.task.id)  # not by limits, nor by a restored backup
        who = text("{} paused it {}.", by.who, at_time(by.at, self.standing.now)) if by and asked else reason
        detail = joined(
            (self._over_limits() or who, "It may stay like this: both versions work side by side." if done else "")
        )
        third = self._after("After that", f"{count(self._left, 'node is', 'nodes are')} left")
        resume = self._button("Resume", "resume", main=True)
        return self._lead(headline, detail, third, resume, act="Yes", why="It does not go on by itself")

    def failed(self) -> Lead:
        standing, row = self.standing, self.standing.failure
        retry = self._button("Retry", "retry", main=True)
        third = Fact(
            "After the retry", f"{count(self._left, 'node is', 'nodes are')} left", "It goes on where it has stopped"
        )
        if row is None:
            headline = text(
                "{}: the {} has failed. {}", self._name, self._noun, rich(cut(self.task.fail_message or ""))
            )
            return self._lead(headline, "", third, retry, act="Yes")
        one, cause, log = standing.names.one(row.node), standing.names.short(cause_of(row)), log_of(row)
        what = "does not start" if row.order == SubStep.NODE_START else f"has failed at its {row.name.lower()}"
        headline = text("{}: {} {}. {}", self._name, one, what, rich(sentence(cause).removesuffix(".")))
        runs = next((node.version for node in standing.seen.nodes if node.name == row.node), None)
        state = (
            text("{} is down.", one) if row.node in standing.down else text("{} runs {}.", one, runs) if runs else ""
        )
        detail = text("The {} has stopped. {}", self._noun, state)
        shown = log[max(min(_hit(log, row), len(log) - _LOG_LINES + 2) - 2, 0) :][:_LOG_LINES]
        lead = self._lead(headline, detail, third, act="Yes", why="It does not go on by itself")
        todo = (*self._remedies(row), Todo("Then let Shardlift try again", buttons=(retry,)))
        marked = tuple((line, "hit" if cause_of(row).removesuffix(" ...") in line else "") for line in shown)
        return replace(
            lead, todo=todo, log=marked, error="\n".join((f"{self._name}: {row.node}: {row.name}: {row.desc}", *log))
        )

    def _remedies(self, row: StepRow) -> tuple[Todo, ...]:
        cluster, names = self.standing.cluster, self.standing.names
        if (option := _OPTION.search(cause_of(row))) and not kind_of(cluster.driver).created:
            files = f"{self.standing.config}/jvm.options"
            find = command("sudo grep -rn -e {} {} {}", option[1].lstrip("+-"), files, f"{files}.d/")
            find = find if self.standing.config else ""
            return (Todo(text("Find the option on {}, and remove it", names.one(row.node)), code=find),)
        found = row.evidence.get("findings")
        findings = found[:3] if isinstance(found, list) else []
        todo = [
            Todo(rich(names.short(f"{one['subject']}: {one['reason']}")), rich(sentence(one["remedy"])))
            for one in findings
        ]
        error, remedy = str(row.evidence.get("error", "")), str(row.evidence.get("remedy", "remove the cause"))
        error = error if cause_of(row).endswith(" ...") else ""  # otherwise the headline has it
        return tuple(todo) or (
            Todo("Remove the cause", rich(names.short(f"{sentence(error) if error else ''} {sentence(remedy)}"))),
        )

    # it has ended

    def stopped(self) -> Lead:
        standing, task, by = self.standing, self.task, self._by("abort")
        done = f"{len(standing.done)} of {count(len(task.total), 'node')}"
        headline = text("{}: the {} has ended after {}", self._name, self._noun, done)
        ended = text("{} ended it {}.", by.who, at_time(by.at, standing.now)) if by else ""
        cause = f"{standing.failure.node} had failed: {cause_of(standing.failure)}." if standing.failure else ""
        now = "" if standing.superseded or standing.seen.health is None else f"Now {releases(standing)}."
        rest = Button(
            "Upgrade the others" if standing.done else "Plan it again",
            f"/clusters/{task.cluster_id}/upgrade?{urlencode({'image': task.image_id})}",
            main=True,
        )
        buttons = (rest,) if task.kind is TaskKind.UPGRADING and not standing.superseded else ()
        detail = joined((ended, rich(standing.names.short(cause)), now))
        lead = self._lead(headline, detail, Fact("Nodes done", done), *buttons)
        return replace(lead, state=State.UNKNOWN if standing.trouble is None else State.BAD)

    def done(self) -> Lead:
        standing, task, series = self.standing, self.task, self.standing.series
        nodes, total = count(len(task.total), "node"), series.total
        result = _RESULTS.get(task.kind, f"{'went to' if standing.superseded else 'runs'} {self._target}").format(nodes)
        refused = total.refused if total is not None and total != Served() else None
        if refused is not None and (refused or series.is_whole):
            result += f". Nodes refused {count(refused, 'request')}" if refused else ". No request was refused"
        by, ended = next((one for one in reversed(self.records) if one.accepted), None), task.ended_at or standing.now
        who = by.who if by is not None and by.begins else "Shardlift"
        detail = text(
            "{} started the {} {}. It ended {}.",
            who,
            self._noun,
            at_time(task.created_at, standing.now),
            at_time(ended, standing.now),
        )
        took_s, speed = (ended - (task.begun_at or task.created_at)).total_seconds(), bytes_per_s(task, ended)
        facts = [
            Fact("Time", span(took_s), nodes),
            Fact("Data moved", size(bytes_moved(task)), text("at {} a second", size(speed)) if speed else ""),
        ]
        slowest = series.slowest.load.search_ms if series.slowest and series.slowest.load else None
        if slowest is not None:
            level = series.before.search_ms if series.before else None
            facts.append(Fact("Slowest searches", ms(slowest), "" if level is None else text("{} before", ms(level))))
        if refused is not None:
            how = "as far as nodes count them" if series.is_whole else "in the time that Shardlift has seen"
            facts.append(Fact("Refused requests", f"{refused:,}", how))
        if standing.trouble is not None:
            facts[2:] = (must_act(standing, may_act=self.may_act), users(standing))
        notes = rich(f" Note: {task.fail_message}.") if task.fail_message else ""
        state = State.OK if standing.trouble is None else State.BAD
        return Lead(state, text("{} {}", self._name, result), text("{}{}", detail, notes), facts=tuple(facts))


def _hit(log: Sequence[str], row: StepRow) -> int:
    cause = cause_of(row).removesuffix(" ...")
    return next((at for at in reversed(range(len(log))) if cause in log[at]), len(log))


_LEADS: Mapping[Work, Callable[[_Teller], Lead]] = {
    Work.RUNS: _Teller.runs,
    Work.PAUSES: _Teller.pauses,
    Work.ENDS: _Teller.ends,
    Work.WINDOW: _Teller.window,
    Work.LIMITS: _Teller.limits,
    Work.QUEUE: _Teller.queue,
    Work.UNREACHED: _Teller.unreached,
    Work.APPROVAL: _Teller.approval,
    Work.BY_HAND: _Teller.by_hand,
    Work.PAUSED: _Teller.paused,
    Work.FAILED: _Teller.failed,
    Work.STOPPED: _Teller.stopped,
    Work.DONE: _Teller.done,
}
