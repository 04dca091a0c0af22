"""What a summary says about lifecycle policies: that ISM is idle, and which policies have failed during a task."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.remedy import get_commands
from shardlift.model import SubStep, Task
from shardlift.model.lifecycle import POLICY_ERRORS, PolicyError
from shardlift.planning.advice.policies import iter_policy_remedies
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary
from shardlift.summary.wording import as_message, format_rounded_duration, join_text, text, to_sentence


def add_idle_policies(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Say for how long ISM has been idle, if the task's cluster has policies and runs two versions."""
    task = cluster_state.task
    if task is None or task.plan.policies is None or not task.plan.policies.uses_ism:
        return summary
    if not cluster_state.has_mixed_versions:
        return summary
    periods = [period.since for period in cluster_state.cluster.upgrade_periods if period.until is None]
    starts = [row.end for row in task.steps if row.order == SubStep.NODE_START and row.end]
    since = min((*periods, *starts), default=None)
    state = "is idle"
    if since is not None:
        state = text("has been idle for {}", format_rounded_duration((cluster_state.now - since).total_seconds()))
    sentence = text("ISM {}: no index rolls over or is deleted while the nodes have different versions.", state)
    return replace(summary, detail=join_text((summary.detail, sentence)))


def iter_policy_steps(task: Task) -> Iterator[Step]:
    """Yield the steps that let the policies continue which have failed or stalled during the task."""
    for row in task.steps:
        if isinstance(errors := row.evidence.get(POLICY_ERRORS), list):
            for advice in iter_policy_remedies([PolicyError(**error) for error in errors]):
                yield Step(
                    "Repair the lifecycle policy", as_message(to_sentence(advice)), commands=get_commands(advice)
                )
