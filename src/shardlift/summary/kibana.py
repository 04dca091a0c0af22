"""The reminder of the Kibana version that belongs to an upgrade."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import Task, TaskStatus
from shardlift.planning.rules.stack import KIBANA_REASON
from shardlift.summary.data import Step, Summary
from shardlift.summary.wording import join_text, text


def add_kibana_reminder(summary: Summary, task: Task | None, *, awaits_approval: bool) -> Summary:
    """Add the reminder if Kibana uses the cluster, and the upgrade awaits approval or has succeeded."""
    findings = () if task is None else task.plan.findings
    finding = next((candidate for candidate in findings if candidate.reason.startswith(KIBANA_REASON)), None)
    if task is None or finding is None:
        return summary
    version = finding.reason.removeprefix(KIBANA_REASON)
    if awaits_approval:
        return replace(
            summary, detail=join_text((summary.detail, text("After the last node, upgrade Kibana to {}.", version)))
        )
    if task.status is not TaskStatus.SUCCESS:
        return summary
    step = Step(
        text("Make sure that Kibana runs version {}.", version),
        "Then upgrade any Fleet Server, APM Server and Elastic Agents. Do this before the next major upgrade.",
        rule=finding.rule,
    )
    return replace(summary, steps=(step, *summary.steps))
