"""The reminder of the Kibana version that belongs to an upgrade."""

from dataclasses import replace

from shardlift.model import TaskStatus
from shardlift.model.finding import FindingTopic
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary
from shardlift.summary.phase import Phase
from shardlift.summary.wording import join_text, text


def add_kibana_reminder(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Add the reminder if Kibana uses the cluster, and the upgrade awaits approval or has succeeded."""
    task = cluster_state.task
    findings = () if task is None else task.plan.findings
    finding = next((candidate for candidate in findings if candidate.topic is FindingTopic.KIBANA), None)
    if task is None or finding is None:
        return summary
    version = finding.version
    if cluster_state.phase is Phase.APPROVAL:
        return replace(
            summary, detail=join_text((summary.detail, text("After the last node, upgrade Kibana to {}.", version)))
        )
    if task.status is not TaskStatus.SUCCESS or str(cluster_state.cluster.version) != version:
        return summary  # after a rollback or a later upgrade, the reminder would name the wrong version
    step = Step(
        text("Make sure that Kibana runs version {}.", version),
        "Then upgrade any Fleet Server, APM Server and Elastic Agents. Do this before the next major upgrade.",
        rule=finding.rule,
    )
    return replace(summary, steps=(step, *summary.steps))
