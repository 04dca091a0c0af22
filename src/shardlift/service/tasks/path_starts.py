"""What an upgrade path waits for before its first hop: the cluster before it in a group, and its snapshot."""

from __future__ import annotations

from shardlift.errors import BusyError, ShardliftError
from shardlift.model import Cluster, Finding, SnapshotState, UpgradePath, Wait, WaitKind
from shardlift.planning.rules.rule_input import blocks
from shardlift.text.printed import command
from shardlift.work.snapshots import Snapshots


def its_turn(before: Cluster) -> Wait:
    """Return why a path waits while that of another cluster runs."""
    return Wait(WaitKind.QUEUE, f"the upgrade of {before.name} to succeed", {"before": before.name})


async def snapshot_findings(snapshots: Snapshots, cluster: Cluster) -> tuple[Finding, ...]:
    """Return what would keep the path from taking its snapshot. Its turn may come at night, when nobody looks."""
    error = await snapshots.obstacle(cluster)
    if error is None:
        return ()
    reason, remedy = "the snapshot before the upgrade cannot begin", error.remedy or "repair the repository"
    return (blocks(cluster.name, reason=reason, evidence=error.message, remedy=remedy, rule="snapshot_possible"),)


async def snapshot_wait(snapshots: Snapshots, cluster: Cluster, path: UpgradePath, target: str) -> Wait | None:
    """Take the snapshot of this path unless it is there. Return why the path waits, None once it is complete.

    Its name follows from the path, so a crash leaves only one. `target`: the release of the first hop.
    """
    name, evidence = f"before-{path.id[:8]}", {"cluster": cluster.name, "image": target}
    try:
        found = await snapshots.find(cluster, name)
        found = found or await snapshots.create(cluster, name, description=f"Before the upgrade to {target}")
    except BusyError as error:
        return Wait(WaitKind.OTHER, f"its snapshot, which cannot begin yet: {error.message}")
    except ShardliftError as error:
        reason = f"its snapshot cannot begin: {error.message}{f'; remedy: {error.remedy}' if error.remedy else ''}"
        return Wait(WaitKind.HOP_BLOCKED, reason, evidence)
    if found.seen.state is SnapshotState.RUNNING:
        return Wait(WaitKind.OTHER, f"its snapshot {name} to end")
    if found.seen.state is SnapshotState.SUCCESS:
        return None
    again = command("shardlift snapshot delete {} {}", cluster.name, name)
    reason = f"its snapshot {name} is {found.seen.state}; remedy: remove the cause, then `{again}` lets it begin anew"
    return Wait(WaitKind.HOP_BLOCKED, reason, evidence)
