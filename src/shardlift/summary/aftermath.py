"""What an operator must know at the approval and at the end of an upgrade: the way back, and what is left to do."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.model import Finding, Task, TaskKind
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary
from shardlift.summary.phase import Phase
from shardlift.summary.wording import as_message, format_count, format_rounded_duration, join_text, text, to_sentence


def add_aftermath(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Add the remaining steps to an upgrade that awaits approval or has succeeded, and the way back to the latter.

    At the approval, the detail already describes the current snapshots.
    """
    task = cluster_state.task
    phase = cluster_state.phase
    if task is None or task.kind is not TaskKind.UPGRADING or cluster_state.undone_by is not None:
        return summary
    if phase not in {Phase.APPROVAL, Phase.DONE}:
        return summary
    steps = tuple(dict.fromkeys(_build_step(finding) for finding in task.plan.findings if finding.afterward))
    recovery = _describe_way_back(task, cluster_state.cluster.name, cluster_state.now) if phase is Phase.DONE else None
    return replace(summary, afterward=steps, last_resort=recovery)


def _build_step(finding: Finding) -> Step:
    commands = tuple(line for line in finding.commands if line in finding.afterward)
    title = as_message(to_sentence(finding.reason).removesuffix("."))
    return Step(title, as_message(to_sentence(finding.afterward)), rule=finding.rule, commands=commands)


def _describe_way_back(task: Task, cluster: str, now: datetime) -> Step | None:
    """Describe the snapshots from before the upgrade. An earlier release has not recorded them."""
    if (backup := task.plan.backup) is None:
        return None
    old = next((node.from_version for node in task.plan.nodes if node.from_version), "the old version")
    title = "The way back after that" if task.plan.keeps else "The way back"
    if not backup.snapshots:
        listing = command("shardlift snapshot list {}", cluster)
        advice = (
            "No known snapshot held the indices when the upgrade started. "
            f"For one that {old} can restore, see `{listing}`"
        )
        return Step(title, as_message(advice), commands=(listing,))
    noun, pronoun = ("snapshot", "It") if len(backup.snapshots) == 1 else ("snapshots", "The oldest")
    age = backup.ended_at and format_rounded_duration((now - backup.ended_at).total_seconds())
    sentences = (
        text("Restore the {} {} into a new cluster that runs {}.", noun, format_names(backup.snapshots), old),
        text("{} is {} old, and later writes are lost.", pronoun, age) if age else "",
        f"{format_count(backup.missing, 'index was', 'indices were')} in no snapshot." if backup.missing else "",
    )
    return Step(title, join_text(sentences))
