"""The one-line cluster status for the "Now" column of cluster lists."""

from __future__ import annotations

from datetime import timedelta

from shardlift.model import Health, WaitKind
from shardlift.summary.failure import cause_of
from shardlift.summary.kept_files import kept_words
from shardlift.summary.modes import choose_wording
from shardlift.summary.of_cluster import describe_lost_shards, too_old
from shardlift.summary.of_task import back_soon, closed_gates, ends_in_s
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, Trouble
from shardlift.summary.unattended import describe_unattended
from shardlift.summary.wording import NOUNS, about, at_time, count, message, named, some_are, text, when


def brief(one: Standing, *, may_act: bool) -> tuple[str, str]:
    """Return a cluster's one-line status as a highlight and the rest. The highlight is empty if no action is needed."""
    if one.is_interrupted:
        noun, down = describe_unattended(one)
        return f"No process is running its {noun}", down and text("and {}", down)
    return _trouble(one) if one.trouble is not None and one.phase is not Phase.FAILED else _work(one, may_act)


def _trouble(one: Standing) -> tuple[str, str]:
    if one.trouble is Trouble.SILENT:
        return "Unreachable", text("since {}", when(one.seen.since or one.seen.at, one.now))
    if one.trouble is Trouble.FLOODED:
        return "Disk full:", text("{} above the flood-stage watermark", some_are(one.seen.flooded))
    if one.trouble is Trouble.RED:
        return "Red:", f"{describe_lost_shards(one)}, so some searches fail"
    cause = text("({})", message(cause_of(one.failure))) if one.failure and one.failure.node in one.down else ""
    return text("{} down", some_are(one.down)), cause


def _work(one: Standing, may_act: bool) -> tuple[str, str]:
    task, path = one.task, one.path
    if one.is_idle:
        return "", _idle(one)
    if path is not None and one.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        step = f"hop {path.begun} of {len(path.hops)} is done" if path.begun else "no node has been changed"
        if one.phase is Phase.PATH_BLOCKED:
            why = "indices are too old" if too_old(one) else "an issue must be fixed"
            why = "must be finalized" if path.begun and one.cluster.kept is not None else why
            return f"Waiting for {'you' if may_act else 'an operator'}:", f"{step}, and {why}"
        queued = path.waits is not None and path.waits.kind is WaitKind.QUEUE and path.waits.evidence.get("before")
        if queued:
            return "", f"Starts after {queued}"
        return "", f"Continues automatically; {step}" if path.begun else "Starts automatically"
    if task is None or one.phase is Phase.INCOMPLETE:
        return "Incomplete:", "its creation or deletion is in progress, or was interrupted"
    node, left_s = named(one.failure.node if one.failure else task.shown_node or ""), ends_in_s(one)
    runs, goes_on = choose_wording(one, task).activity.capitalize(), "Continues" if task.begun_at else "Starts"
    if left_s is not None:
        runs = text("{}, {} remaining ({})", runs, about(left_s), when(one.now + timedelta(seconds=left_s), one.now))
    if one.in_downtime:
        runs = text("Down as planned for the {}{}", NOUNS[task.kind], back_soon(one))
    opens = at_time(at, one.now) if one.phase is Phase.WINDOW and (at := one.opens_at) else ""
    cause = message(cause_of(one.failure)) if one.failure else ""
    gates = ", ".join(closed_gates(task.waits))
    return {
        Phase.FAILED: (text("Failed at {}:", node), cause),
        Phase.APPROVAL: ("Waiting for approval", text("of the canary {}", node)),
        Phase.BY_HAND: ("Waiting for work", text("on {}", node)),
        Phase.PAUSED: ("Paused", "until it is resumed"),
        Phase.PREPARES: ("", "Preparing the hosts"),
        Phase.PAUSES: ("", text("Pausing after {}", node)),
        Phase.ENDS: ("", "Aborting at the next safe point"),
        Phase.WINDOW: ("", text("{} automatically {} (maintenance window)", goes_on, opens)),
        Phase.LIMITS: ("", f"{goes_on} automatically when its gates open{gates and f' ({gates})'}"),
        Phase.QUEUE: ("", "Queued"),
        Phase.UNREACHED: ("", "Waiting: the cluster or a host is unreachable"),
    }.get(one.phase, ("", runs))


def _idle(one: Standing) -> str:
    health = one.seen.health
    if health is None:
        return "No response yet"
    if one.is_mixed:
        return "Running two versions"
    kept = "" if one.cluster.kept is None else kept_words(one.cluster.kept, one.now)
    if health.status is not Health.GREEN:
        missing = count(health.unassigned + health.initializing, "copy is", "copies are")
        return text("{}: {} missing{}", health.status.capitalize(), missing, kept and text("; has {}", kept))
    if kept:
        return text("Has {}", kept)
    if one.has_returned:
        return f"The upgrade failed, and was rolled back to {one.cluster.version}"
    return "Up to date" if one.newer is None else f"{one.newer.version} is available"
