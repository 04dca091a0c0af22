"""What a summary says about policies: that ISM is idle, and which policies need an operator."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import get_commands
from shardlift.model import Task
from shardlift.model.lifecycle import POLICY_ERRORS, PolicyError
from shardlift.planning.advice.policies import iter_policy_remedies
from shardlift.planning.policy_findings import PIN_RULE
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.cluster_summary import create_finding_step
from shardlift.summary.data import ActionKind, Step, Summary
from shardlift.summary.wording import as_advice, format_rounded_duration, join_text, text


def add_idle_policies(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Say for how long ISM has been idle, if the task's cluster has policies and runs two versions."""
    task = cluster_state.task
    if task is None or task.plan.policies is None or not task.plan.policies.uses_ism:
        return summary
    if not cluster_state.has_mixed_versions:
        return summary
    # It has run for as long as the first node was down.
    newest = max(node.release for node in cluster_state.reading.nodes)
    starts_ms = [node.started_at_ms for node in cluster_state.reading.nodes if node.release == newest]
    state = "is idle"
    if since_ms := min(filter(None, starts_ms), default=None):
        idle_s = max(cluster_state.now.timestamp() - since_ms / 1000, 0)
        state = text("has been idle for {}", format_rounded_duration(idle_s))
    sentence = text("ISM {}: no index rolls over or is deleted while the nodes have different versions.", state)
    return replace(summary, detail=join_text((summary.detail, sentence)))


def add_policy_steps(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Add a step for each finding about the policies. An approval must be confirmed if a pin will stop the task."""
    findings = cluster_state.policies.findings
    steps = (create_finding_step(finding.as_dict(), with_evidence=True) for finding in findings)
    summary = replace(summary, steps=(*summary.steps, *steps))
    if not (pinned := format_names([finding.subject for finding in findings if finding.rule == PIN_RULE])):
        return summary
    concern = f"The task can fail after the approval, because a lifecycle policy has pinned {pinned} to one node"
    actions = tuple(
        replace(action, confirmation=join_text((concern, action.confirmation), ". "))
        if action.kind is ActionKind.APPROVE
        else action
        for action in summary.actions
    )
    return replace(summary, actions=actions)


def iter_policy_steps(task: Task) -> Iterator[Step]:
    """Yield the steps that let the policies continue which have failed or stalled during the task."""
    for row in task.steps:
        if isinstance(errors := row.evidence.get(POLICY_ERRORS), list):
            for advice in iter_policy_remedies([PolicyError(**error) for error in errors]):
                yield Step("Repair the lifecycle policy", as_advice(advice), commands=get_commands(advice))
