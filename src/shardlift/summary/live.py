"""The extra status details shown with the summary while a task is watched in a terminal."""

from __future__ import annotations

import re
from dataclasses import dataclass

from shardlift.model import Health, Task, TaskStatus
from shardlift.model.downtime import downtime_s
from shardlift.model.task import NEW_IMAGE, describe_failure
from shardlift.summary.facts import users
from shardlift.summary.modes import choose_wording
from shardlift.summary.standing import Standing, last_turn
from shardlift.summary.wording import count, some, span

_OFFER = re.compile(r"; `shardlift task rollback [^;]{1,200}")  # only in messages that earlier releases stored


@dataclass(frozen=True, slots=True)
class Live:
    """Status texts for the live task view, each empty if it does not apply.

    `version` is the target of an upgrade, and `result` describes a successful task.
    """

    title: str
    version: str
    health: str
    clients: str
    releases: str
    result: str
    notes: str


def live(standing: Standing) -> Live:
    task, target = standing.task, standing.target
    now = ("", "", "") if standing.superseded else (_health(standing), _clients(standing), _releases(standing))
    if task is None:
        return Live("", "", *now, "", "")
    end = _result(standing, task) if task.status is TaskStatus.SUCCESS else "", _notes(standing, task)
    version = str(target.version) if task.kind in NEW_IMAGE and target is not None else ""
    return Live(choose_wording(standing, task).title, version, *now, *end)


def _health(standing: Standing) -> str:
    health = standing.seen.health
    if standing.in_downtime:
        down = "down" if standing.unattended else "down as planned"
        return "a node is running without its data" if standing.serves_without_data else down
    if health is None:
        return "" if standing.seen.since is None else "not responding"
    if missing := (*standing.stranded, *standing.down):
        return f"{health.status}; {some(missing)} {'is' if len(missing) == 1 else 'are'} down"
    there = {node.name for node in standing.seen.nodes}
    if health.status is Health.YELLOW and health.unassigned and (away := sorted(standing.away - there)):
        return f"yellow as expected: {count(health.unassigned, 'replica')} waiting for {some(away)}"
    copies = (
        (health.unassigned, "copy is unassigned", "copies are unassigned"),
        (health.initializing, "copy is recovering", "copies are recovering"),
        (health.relocating, "copy is relocating", "copies are relocating"),
    )
    busy = ", ".join(count(*one) for one in copies if one[0])
    return f"{health.status}: {busy}" if busy else str(health.status)


def _clients(standing: Standing) -> str:
    if standing.seen.health is None and not standing.serves_without_data:
        return "get no response until the cluster is back" if standing.in_downtime else ""
    fact = users(standing)
    return f"{fact.why[:1].lower()}{fact.why[1:]}"


def _releases(standing: Standing) -> str:
    """List the nodes by version if they differ, such as "es-2 runs 3.8.0; es-1 and es-3 run 2.19.4"."""
    by_version: dict[str, list[str]] = {}
    for node in sorted(standing.seen.nodes, key=lambda one: one.name) if standing.is_mixed else ():
        by_version.setdefault(str(node.version), []).append(node.name)
    return "; ".join(f"{some(names)} {'runs' if len(names) == 1 else 'run'} {one}" for one, names in by_version.items())


def _notes(standing: Standing, task: Task) -> str:
    """Return the task message's notes on recovery and unrestored settings, without the cause that the summary shows."""
    row, said = standing.failure, task.fail_message or ""
    if standing.undone_by is not None and task.status is not TaskStatus.SUCCESS:
        return ""  # the summary describes the recovery
    cause = describe_failure(row.node, row.order, row.name, row.evidence.get("error")) if row else ""
    return _OFFER.sub("", said.removeprefix(cause).removeprefix("; "))


def _result(standing: Standing, task: Task) -> str:
    """Describe a successful task, including the cluster health only if it was read after the task ended.

    A successful task has a message only if something was not restored.
    """
    ended = task.ended_at or standing.now
    took, seen = span((ended - (task.begun_at or task.created_at)).total_seconds()), standing.seen
    how = [str(seen.health.status)] if seen.health and not standing.superseded and seen.at >= last_turn(task) else []
    how += [f"down for {span(down_s)}"] if (down_s := downtime_s(task, standing.undone)) is not None else []
    how += [] if task.fail_message else ["all settings restored"]
    wording = choose_wording(standing, task)
    return ", ".join((f"{standing.cluster.name} {wording.result}{wording.describe_duration(took)}", *how))
