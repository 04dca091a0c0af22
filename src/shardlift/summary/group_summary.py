"""Summaries of an upgrade group's check and progress."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from shardlift.admission.checks.reports import CheckReport
from shardlift.model import Cluster, Image, TaskStatus, UpgradePathStatus
from shardlift.planning.recovery_method import RecoveryMethod
from shardlift.service.service import Service
from shardlift.service.tasks.groups import GroupMember, GroupMemberCheck
from shardlift.summary import state_loader
from shardlift.summary.check_summary import NODE_DOWN, FindingDict, classify_findings
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Summary, SummaryState
from shardlift.summary.recovery_options import is_new_snapshot_sufficient
from shardlift.summary.status_line import format_status_line
from shardlift.summary.wording import as_message, format_count, format_engine_version, join_text, text, to_sentence

_FRESH_S = 5.0


@dataclass(frozen=True, slots=True)
class GroupMemberLine:
    """The status line of one cluster in a group. `status_prefix` is a highlighted prefix, set if action is needed."""

    cluster: Cluster
    state: SummaryState
    status_text: str
    status_prefix: str = ""
    is_interrupted: bool = False

    @property
    def text(self) -> str:
        return join_text((self.status_prefix, self.status_text))


def describe_member_check(checked: GroupMemberCheck) -> GroupMemberLine:
    """Return the status line for one cluster's check."""
    cluster = checked.cluster
    if checked.error is not None:
        return GroupMemberLine(
            cluster, SummaryState.NEEDS_OPERATOR, as_message(to_sentence(checked.error.message)), "Not checked:"
        )
    blocks, host_issues, warnings = classify_findings(
        cluster, (finding for hop in checked.hops for finding in hop.check.findings)
    )
    if blocks:
        return GroupMemberLine(
            cluster, SummaryState.NEEDS_OPERATOR, _describe_first_finding(cluster, blocks), "Fix first:"
        )
    notes = join_text(
        (
            _describe_hops(checked),
            _describe_downtime(checked),
            _describe_snapshot_coverage(checked.hops[0].check),
        )
    )
    if host_issues := [*(finding for finding in warnings if finding["rule"] == NODE_DOWN), *host_issues]:
        return GroupMemberLine(
            cluster,
            SummaryState.NEEDS_OPERATOR,
            join_text((_describe_first_finding(cluster, host_issues), notes)),
            "Host issue:",
        )
    if ignored := [finding for finding in warnings if finding["is_ignored"]]:
        status_text = join_text((_describe_first_finding(cluster, ignored), notes))
        return GroupMemberLine(cluster, SummaryState.NEEDS_OPERATOR, status_text, "Ignored:")
    headline = f"No blocking issues; {format_count(len(warnings), 'warning')}." if warnings else "No issues."
    return GroupMemberLine(cluster, SummaryState.OK, join_text((headline, notes)))


def _describe_first_finding(cluster: Cluster, findings: Sequence[FindingDict]) -> str:
    subject = "" if findings[0]["subject"] == cluster.name else f"{findings[0]['subject']}: "
    suffix = f"; and {format_count(len(findings) - 1, 'more issue')}" if len(findings) > 1 else ""
    return as_message(f"{subject}{findings[0]['reason']}{suffix}.")


def _describe_hops(checked: GroupMemberCheck) -> str:
    if len(checked.hops) == 1:
        return ""
    old = len({name for hop in checked.hops for name in hop.hop.rebuild})
    rebuilt = f"; {format_count(old, 'index', 'indices')} must be rebuilt between hops" if old else ""
    return (
        f"It takes {len(checked.hops)} hops, through {', '.join(hop.hop.source for hop in checked.hops[1:])}{rebuilt}."
    )


def _describe_downtime(checked: GroupMemberCheck) -> str:
    check = checked.hops[0].check
    if not check.downtime:
        return ""
    if check.recovery_method is not RecoveryMethod.ROLLBACK:
        return "All nodes stop together, and there is no rollback."
    suffix = "; each hop must be finalized" if len(checked.hops) > 1 else ""
    return f"All nodes stop together. You can roll back until you finalize{suffix}."


def _describe_snapshot_coverage(check: CheckReport) -> str:
    snapshots = check.snapshots
    if is_new_snapshot_sufficient(snapshots, check.repository):
        return ""
    if snapshots is None or snapshots.missing is None:
        return "Its snapshot status is unknown."
    if not snapshots.missing:
        return ""
    restorable = f" that {snapshots.old_version} can restore" if snapshots.too_new else ""
    if len(snapshots.missing) == snapshots.indices:
        return f"No index is in a snapshot{restorable}."
    return f"Not in any snapshot{restorable}: {len(snapshots.missing)} of its {snapshots.indices} indices."


def build_group_verdict(checks: Sequence[GroupMemberCheck]) -> Summary:
    """Build the combined check verdict for all clusters in a group."""
    ready = [check for check in checks if check.is_ready]
    target = _format_target_release([check.hops[-1].hop.image for check in checks if check.hops])
    unsaved = sum(bool(_describe_snapshot_coverage(check.hops[0].check)) for check in ready)
    risk = f"{format_count(unsaved, 'cluster has', 'clusters have')} no complete snapshot to fall back on." * (
        unsaved > 0
    )
    sound = sum(describe_member_check(check).state is SummaryState.OK for check in checks)
    doubtful = format_count(len(ready) - sound, "cluster has", "clusters have")
    return Summary(
        SummaryState.OK if sound == len(checks) else SummaryState.NEEDS_OPERATOR,
        f"{sound} of {format_count(len(checks), 'cluster')} can be upgraded to {target} now",
        join_text(
            ("Nothing was started.", f"{doubtful} a host issue or an ignored finding." * (len(ready) > sound), risk)
        ),
    )


def _format_target_release(images: Sequence[Image | None]) -> str:
    names = {format_engine_version(image.engine, image.version) for image in images if image is not None}
    return names.pop() if len(names) == 1 else "the new version"


def get_group_status(members: Sequence[GroupMember]) -> UpgradePathStatus:
    """Return RUNNING if any member's upgrade path is running, SUCCESS if all succeeded, and otherwise ABORTED."""
    statuses = {member.path.status for member in members}
    running = UpgradePathStatus.RUNNING
    return running if running in statuses else statuses.pop() if len(statuses) == 1 else UpgradePathStatus.ABORTED


async def summarize_group_progress(
    service: Service, members: Sequence[GroupMember], *, may_act: bool
) -> tuple[Summary, list[GroupMemberLine]]:
    """Return the summary of a started group, and a status line for each cluster."""
    running = [member.cluster for member in members if member.path.status is UpgradePathStatus.RUNNING]
    now = {
        cluster_state.cluster.id: cluster_state
        for cluster_state in await state_loader.load_cluster_states(service, running, _FRESH_S)
    }
    goals = [
        state_loader.find_target_image(service, member.cluster, member.path.hops[-1].image_id) for member in members
    ]
    lines = [
        _describe_member_progress(member, now.get(member.cluster.id), _format_target_release([target]), may_act=may_act)
        for member, target in zip(members, goals, strict=True)
    ]
    summary = _summarize_members(lines, _format_target_release(goals), "you" if may_act else "an operator")
    return _mention_removed_members(summary, members), lines


def _mention_removed_members(summary: Summary, members: Sequence[GroupMember]) -> Summary:
    """Do not call a group successful if the results of some clusters are gone."""
    size = members[0].path.group_size
    if size <= len(members):
        return summary
    removed = f"{size - len(members)} of its {size} clusters {'was' if size - len(members) == 1 else 'were'} removed"
    if summary.state is SummaryState.OK:
        return Summary(SummaryState.UNKNOWN, f"The group has ended, and {removed}", text("{}.", summary.sentence))
    return replace(summary, detail=join_text((summary.detail, f"{removed}.")))


def _describe_member_progress(
    member: GroupMember, cluster_state: ClusterState | None, target: str, *, may_act: bool
) -> GroupMemberLine:
    """Return the status line of one cluster in a group.

    `cluster_state` is None once the cluster's upgrade path has ended. The cluster counts as upgraded as soon as its
    last task succeeds, because the runner marks the path as finished slightly later.
    """
    cluster = member.cluster
    path = member.path
    task = (
        cluster_state.task
        if cluster_state is not None and cluster_state.task and cluster_state.task.id == path.task_id
        else None
    )
    is_upgraded = task is not None and task.status is TaskStatus.SUCCESS and path.begun == len(path.hops)
    if path.status is UpgradePathStatus.SUCCESS or is_upgraded:
        return GroupMemberLine(cluster, SummaryState.OK, f"Upgraded to {target}")
    if cluster_state is None or cluster_state.is_idle:
        return GroupMemberLine(cluster, SummaryState.UNKNOWN, "Upgrade aborted" if path.begun else "Unchanged")
    strong, detail = format_status_line(cluster_state, may_act=may_act)
    return GroupMemberLine(cluster, cluster_state.state, detail, strong, cluster_state.is_interrupted)


def _summarize_members(lines: Sequence[GroupMemberLine], target: str, audience: str) -> Summary:
    done = sum(line.state is SummaryState.OK for line in lines)
    unfinished = [line for line in lines if line.state not in {SummaryState.OK, SummaryState.UNKNOWN}]
    so_far = f"{done} of {format_count(len(lines), 'cluster')} {'is' if done == 1 else 'are'} upgraded to {target}"
    if done == len(lines):
        who = {1: text("{} is", lines[0].cluster.name), 2: "Both clusters are"}.get(done, f"All {done} clusters are")
        return Summary(SummaryState.OK, text("{} upgraded to {}", who, target))
    if not unfinished:
        return Summary(SummaryState.UNKNOWN, f"The group was aborted: {so_far}")
    first = unfinished[0]
    others = format_count(len(unfinished) - 1, "cluster is waiting", "clusters are waiting")
    detail = join_text((f"{others} for it to succeed." * (len(unfinished) > 1), f"{so_far}." * (done > 0)))
    if first.is_interrupted:
        return Summary(first.state, text("No process is running the upgrade of {}", first.cluster.name), detail)
    if first.state in {SummaryState.TROUBLE, SummaryState.NEEDS_OPERATOR}:
        return Summary(
            first.state,
            text("{} is waiting for {} during its upgrade to {}", first.cluster.name, audience, target),
            detail,
        )
    verb = "is being upgraded" if first.state is SummaryState.RUNNING else "is about to be upgraded"
    return Summary(first.state, text("{} {} to {}", first.cluster.name, verb, target), detail)
