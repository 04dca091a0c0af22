"""Rules about the rollback data that hosts save during an upgrade with a full-cluster restart."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names, format_release, format_size
from shardlift.messages.remedy import advise
from shardlift.model import (
    Finding,
    Health,
    Observation,
    ObservedNode,
    Readiness,
    TaskKind,
    get_low_watermark_headroom,
    is_disk_threshold_enabled,
)
from shardlift.model.disk import get_flood_stage_headroom, get_high_watermark_headroom
from shardlift.model.finding import Timing
from shardlift.planning.rules.backups import check_rollback_snapshots, check_snapshot_coverage, checks_backups_now
from shardlift.planning.rules.fresh_snapshot import plan_snapshot
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import UPGRADES, RestartMode, RuleStage, rule
from shardlift.releases.node_storage import find_external_storage

_REFUSED = {
    TaskKind.UPGRADING: "another upgrade",
    TaskKind.REPLACING: "a replacement",
    TaskKind.AZ_MIGRATION: "a zone change",
}


@rule(RuleStage.PLAN)
def upgrade_finalized(rule_input: RuleInput) -> Iterator[Finding]:
    """The hosts have no rollback data from an earlier upgrade.

    A rollback requires the same nodes with the same disks. Before another upgrade, a replacement or a zone change, run
    `shardlift task finalize` or `shardlift task rollback`. Restarts are allowed.
    """
    cluster = rule_input.cluster
    if cluster.kept is None or rule_input.kind not in _REFUSED:
        return
    observation = rule_input.observation
    is_mixed = len({node.release for node in observation.nodes}) > 1
    needs_repair = is_mixed or rule_input.missing_nodes or observation.health.status is Health.RED
    yield blocks(
        reason=f"the cluster can still be rolled back, and {_REFUSED[rule_input.kind]} would make that impossible",
        evidence=f"the hosts have rollback data for {format_release(cluster.kept.release)} from "
        f"{cluster.kept.since:%Y-%m-%d %H:%M} UTC",
        remedy=advise(
            "{}keep the new version with `shardlift task finalize {}`, which frees the rollback data; or roll back "
            "with `shardlift task rollback {}`, which deletes all writes since then",
            "repair the cluster, and then " if needs_repair else "",
            cluster.name,
            cluster.name,
        ),
    )


@rule(RuleStage.PLAN, mode=RestartMode.FULL_CLUSTER, kinds=UPGRADES)
def way_back_exists(rule_input: RuleInput) -> Iterator[Finding]:
    """An upgrade with `--downtime` can save rollback data, or every index is in a snapshot.

    All nodes change at the same time, so no old node is left if the new version fails. Rollback data cannot be saved if
    you or your script do the work on the hosts, if the nodes run different images, if a file system does not support
    hard links, if a host cannot get the old package, or if a node uses a remote store or `path.shared_data`. The rule
    then warns that no rollback is available, and blocks until every index is in a snapshot. If the upgrade takes
    one, that is checked afterward.
    """
    if rule_input.can_save_rollback_data or not rule_input.pending_nodes:
        return
    for subject, cause, remedy in _iter_rollback_obstacles(rule_input):
        yield warns(
            subject,
            reason="rollback data cannot be saved, so the old version can only be recovered from a snapshot",
            evidence=cause,
            remedy=remedy,
        )
    if checks_backups_now(rule_input):  # `indices_backed_up` reports the same
        return
    if plan_snapshot(rule_input):
        yield from check_rollback_snapshots(rule_input.observation)
    else:
        for finding in check_snapshot_coverage(rule_input, ""):
            # A rejected request shows no warnings, and fixing the cause is often easier than taking a snapshot.
            causes = [f"{name}: {problem}" for name, problem in (rule_input.rollback_data_problems or {}).items()][:1]
            evidence = "; ".join(filter(None, (finding.evidence, *causes)))
            yield replace(
                finding, reason=f"this upgrade cannot be rolled back, and {finding.reason}", evidence=evidence
            )


def find_storage_problems(observation: Observation) -> dict[str, str]:
    """Return the reasons why nodes cannot save rollback data, keyed by node name.

    This checks only each node's effective settings, so it applies to every installation type.
    """
    readiness = observation.readiness or Readiness(unknown_settings=frozenset(observation.members))
    unknown = "GET _nodes/settings does not show the node's paths, so it may store data outside its data paths"
    problems = dict.fromkeys(sorted(readiness.unknown_settings), unknown)
    return problems | {host.node: cause for host in readiness.hosts if (cause := find_external_storage(host.settings))}


def _iter_rollback_obstacles(rule_input: RuleInput) -> Iterator[tuple[str, str, str]]:
    """Yield the nodes, cause and remedy for each reason why rollback data cannot be saved."""
    accept = "accept that this upgrade can only be undone by restoring a snapshot into a new cluster"
    if rule_input.rollback_data_problems is None:
        yield (
            "",
            "Shardlift can only save it when it does the work on the hosts itself",
            f"adopt the cluster with --ssh, --here or --compose, or {accept}",
        )
    elif not rule_input.rollback_data_problems:
        yield "", "the nodes run different images, so there is no single version to roll back to", accept
    nodes: dict[str, list[str]] = {}
    for name, problem in (rule_input.rollback_data_problems or {}).items():
        nodes.setdefault(problem, []).append(name)
    for problem, names in nodes.items():
        yield format_names(names), problem, f"fix the cause, or {accept}"


@rule(
    RuleStage.PLAN,
    mode=RestartMode.FULL_CLUSTER,
    kinds=UPGRADES,
    verified_if=lambda rule_input: rule_input.can_save_rollback_data,
)
def kept_files_fit(rule_input: RuleInput) -> Iterator[Finding]:
    """An upgrade with `--downtime` has enough disk space for the rollback data, below the watermarks.

    The rollback data takes no space at first. However, merges and deletions free no space until `shardlift task
    finalize`, so a node's disk usage can double. The rule warns if that would exceed a watermark. It blocks if it would
    exceed the flood stage, which blocks writes, and the disk is already above the high watermark.
    """
    for node in rule_input.observation.nodes if rule_input.can_save_rollback_data else ():
        data = sum(copy.size_bytes or 0 for copy in rule_input.observation.get_node_copies(node.name))
        if data and not node.is_dedicated_frozen_node and (finding := _check_rollback_space(rule_input, node, data)):
            yield finding


def _check_rollback_space(rule_input: RuleInput, node: ObservedNode, data: int) -> Finding | None:
    settings = replace(rule_input.observation.settings, transient={})  # the restart clears them
    disk = node.fullest_disk
    soon = advise("monitor the disk, and run `shardlift task finalize {}` soon", rule_input.cluster.name)
    if disk is None:
        reason = "Shardlift cannot determine whether there is enough disk space for the rollback data"
        return warns(
            node.name,
            reason=reason,
            evidence=f"it can grow to {format_size(data)}",
            remedy=soon,
            timing=Timing.AFTERWARD,
        )
    free, total = disk.available_bytes, disk.total_bytes
    if node.path_disks:  # the engine does not report which path has which shard
        data = min(data, disk.used_bytes)
    marks = (get_flood_stage_headroom, get_high_watermark_headroom, get_low_watermark_headroom)
    flood, high, low = ((mark(settings, total) or 0) if is_disk_threshold_enabled(settings) else 0 for mark in marks)
    evidence = f"it can grow to {format_size(data)}, and {format_size(free)} of {format_size(total)} are free"
    if free - data > max(flood, high, low):
        return None
    if free - data > flood:
        reason = "the rollback data can push the disk above a watermark, so that the node accepts no more shards"
    elif free > high:
        reason = "the rollback data can fill the disk until the engine blocks writes"
    else:
        return blocks(
            node.name,
            reason="the disk is above the high watermark, and rollback data would soon cause a write block",
            evidence=evidence,
            remedy="enlarge the disk; or, if it is large enough, raise the watermarks; or delete unneeded indices",
        )
    return warns(node.name, reason=reason, evidence=evidence, remedy=advise("{}; or enlarge the disk first", soon))
