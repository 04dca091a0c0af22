"""The watcher for a cluster's upgrade.

The upgrade may have no running task yet, because it is waiting for a rebuild, an earlier hop or another cluster.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.lookups import find_upgrade_path
from shardlift.cli.connection.session import Session
from shardlift.cli.display.interruption import report_interruption
from shardlift.cli.display.outcome import CommandResult, add_task_fields
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_path import follow_upgrade_path
from shardlift.errors import NotFoundError
from shardlift.messages.formatting import format_release
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import TaskStatus, UpgradePathStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def follow_current_task(session: Session, ref: str, *, can_prompt: bool) -> CommandResult:
    """Follow the task that `ref` identifies. For a cluster with a pending upgrade, wait for that upgrade's task."""
    client = session.get_client()
    try:
        path = find_upgrade_path(client, ref)  # first, so that a task that starts meanwhile is found
        task = _find_task(client, ref, path)
    except KeyboardInterrupt:
        watch_command = command("shardlift task watch {}", ref)
        end = command("shardlift task abort {} --watch", ref)
        return report_interruption(session, None, watch_command, end, dict)
    if path is not None and is_path_newer_than_task(path, task):
        last_hop = None if session.until_approval else path["hop"] + 1
        outcome = follow_upgrade_path_in_group(session, ref, can_prompt=can_prompt, last_hop=last_hop)
        return _to_task_result(client, outcome, path["hop"], last_hop)
    assert task is not None, "a running path supersedes it"
    return follow_started_task(session, task, can_prompt=can_prompt)


def _find_task(client: NativeApiClient, ref: str, path: api.UpgradePathDocument | None) -> api.TaskDocument | None:
    """Fetch the task that `ref` identifies.

    Return None if the cluster has a running upgrade path that has not started its first task yet.
    """
    try:
        return client.get("tasks", ref)
    except NotFoundError:
        if path is None or path["status"] != UpgradePathStatus.RUNNING:
            raise
        return None


def follow_started_task(
    session: Session, task: api.TaskDocument, *, can_prompt: bool, since: int | None = None
) -> CommandResult:
    """Follow a task that has already started.

    With `--until approval`, also follow the rest of the task's upgrade path, because the canary that needs approval may
    belong to a later hop.
    """
    client = session.get_client()
    path = find_upgrade_path(client, task["cluster_id"]) if session.until_approval else None
    hops = [hop["task_id"] for hop in path["hops"]] if path and path["status"] == UpgradePathStatus.RUNNING else []
    if task["task_id"] not in hops[:-1]:
        return follow_task(session, task["task_id"], can_prompt=can_prompt, since=since)
    outcome = follow_upgrade_path(session, task["cluster_id"], can_prompt=can_prompt)
    return _to_task_result(client, outcome, 0, None)


def is_path_newer_than_task(path: api.UpgradePathDocument, task: api.TaskDocument | None) -> bool:
    """Return whether the upgrade path is more recent than the cluster's latest task.

    This is the case if the path has yet to start its next task, or was aborted before it started its first task.
    """
    if task is not None and task["status"] == TaskStatus.RUNNING:
        return False
    if path["status"] != UpgradePathStatus.RUNNING:
        return not path["hop"] and task is not None and task["created_at"] <= (path["ended_at"] or "")
    started = path["hops"][: path["hop"]]
    return path["hop"] < path["hops_total"] and all(hop["status"] == TaskStatus.SUCCESS for hop in started)


def describe_pending_upgrade(path: api.UpgradePathDocument, ref: str) -> str:
    """Describe an upgrade path that is more recent than the cluster's latest task."""
    target = format_release(path["hops"][-1]["to"] or path["hops"][-1]["image_id"])
    if path["status"] != UpgradePathStatus.RUNNING:
        return f"The latest upgrade, to {target}, was aborted before its first task."
    wait = f", and is waiting for {waits['reason']}" if (waits := path["waits"]) else ""
    return advise("An upgrade to {} is pending{}. To follow it, run `shardlift task watch {}`", target, wait, ref)


def _to_task_result(
    client: NativeApiClient, outcome: CommandResult, earlier_hops: int, last_hop: int | None
) -> CommandResult:
    """Convert the result of watching an upgrade path to the result of its last watched task.

    If no task was watched, keep the path's document and add the task fields with null values.
    """
    path = outcome.document
    if path is None:
        return outcome
    hop = min(path.get("hop", 0), last_hop or path.get("hop", 0))
    if hop <= earlier_hops:
        return replace(outcome, document=add_task_fields(path, None))
    return replace(outcome, document=client.get("tasks", path["hops"][hop - 1]["task_id"], summary=True))


def follow_upgrade_path_in_group(
    session: Session, ref: str, *, can_prompt: bool, last_hop: int | None = None
) -> CommandResult:
    """Follow a cluster's upgrade path, first following the paths that precede it in its group.

    If there is no server, the preceding paths make progress only while this command follows them.
    """
    client = session.get_client()
    path = client.get("clusters", ref, "route")
    if path["status"] == UpgradePathStatus.RUNNING and not path["hop"] and (group_id := path["group_id"]):
        members = client.get("groups", group_id)["clusters"]
        before = members[: [member["cluster_id"] for member in members].index(path["cluster_id"])]
        if outcome := follow_group_members(session, before, ref, can_prompt=can_prompt):
            return (
                outcome if outcome.document is None else replace(outcome, document=client.get("clusters", ref, "route"))
            )
    return follow_upgrade_path(session, ref, can_prompt=can_prompt, last_hop=last_hop)


def follow_group_members(
    session: Session, members: Sequence[api.MemberDocument], last: str, *, can_prompt: bool
) -> CommandResult | None:
    """Follow each running upgrade path of a group in turn.

    Return the result of the first path that remains unfinished, or None if all paths have ended.
    """
    client = session.get_client()
    for member in members:
        if not _is_member_running(client, member):
            continue
        outcome = follow_upgrade_path(
            session,
            _resolve_cluster_reference(client, member),
            can_prompt=can_prompt,
            is_new=not member["route"]["hop"],
        )
        if outcome.left_early or _is_member_running(client, member):
            if last not in {member["name"], member["cluster_id"]}:
                print_notice(advise("to follow the whole group, run `shardlift route watch {}`", last))
            return outcome
    return None


def _is_member_running(client: NativeApiClient, member: api.MemberDocument) -> bool:
    """Return whether a group member's upgrade path or one of its tasks is running.

    The task of an aborted path may still have to restart a node.
    """
    path = client.get("clusters", member["cluster_id"], "route")
    runs = any(entry["status"] == UpgradePathStatus.RUNNING for entry in (path, *path["hops"]))
    return runs and path["route_id"] == member["route"]["route_id"]


def _resolve_cluster_reference(client: NativeApiClient, member: api.MemberDocument) -> str:
    """Return the cluster's name for printed commands, or its id if another project has the same name."""
    try:
        client.get("clusters", member["name"], states=False)
    except NotFoundError:
        return str(member["cluster_id"])
    return str(member["name"])
