"""Selection of a recovery strategy for each node of a cluster. Performs no I/O.

The preferred target is always the release that last wrote the node's data, because starting that release does not
upgrade the data. Once the node is running, Shardlift can check and rehearse the actual upgrade. The target is never
older than that release.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from shardlift.diagnosis.causes import CauseKind, StartProblem, classify_log_cause, find_causes
from shardlift.diagnosis.compatibility import (
    can_open_data,
    has_unreadable_keystore,
    needs_legacy_layout,
)
from shardlift.diagnosis.evidence import NodeEvidence, NodeRelease, ServiceState
from shardlift.model import Version
from shardlift.planning.paths.versions import find_index_incompatibility
from shardlift.text.formatting import format_names

_LOGGED_VERSION = re.compile(r"cannot (?:down|up)grade a node from version \[([0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4})\]")
_START_FAILURES = frozenset({CauseKind.REMOVED_SETTING, CauseKind.OUTDATED_PLUGIN, CauseKind.JVM_OPTIONS})
_REPAIRABLE = _START_FAILURES | {
    CauseKind.NEWER_KEYSTORE,
    CauseKind.UNTRIED_VERSION,
    CauseKind.BROKEN_PACKAGE,
    CauseKind.MASKED_UNIT,
}
_WAITING = {
    ServiceState.STARTING: "It is still starting. Run the diagnosis again in a minute.",
    ServiceState.STOPPING: "It is being stopped or paused. Run the diagnosis again afterwards.",
    ServiceState.HELD: "A Shardlift task has stopped it. Continue or recover that task instead of starting it by hand.",
    ServiceState.UNKNOWN: "Shardlift could not examine it.",
}


class WayOut(StrEnum):
    """The recovery strategy for a node.

    BACK installs an older release. REPAIR keeps the installed release, which is the one that last wrote the data.
    """

    NONE = "none"
    REPAIR = "repair"
    FORWARD = "forward"
    BACK = "back"
    SNAPSHOT = "snapshot"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class RecoveryDecision:
    """The recovery strategy chosen for one node.

    `target` is the release to start, or None if the node must not be started.
    """

    way_out: WayOut
    reason: str = ""
    target: NodeRelease | None = None


def list_cluster_members(node: NodeEvidence, nodes: Sequence[NodeEvidence]) -> list[NodeEvidence]:
    """Return the nodes that may belong to this node's cluster, including the node itself."""
    if node.is_single_node:
        return [node]
    return [
        other
        for other in nodes
        if not other.is_single_node and (other.cluster_name == node.cluster_name or not other.is_config_known)
    ]


def has_unexamined_members(members: Sequence[NodeEvidence]) -> bool:
    """Return whether the discovery settings suggest that the cluster has nodes outside `members`."""
    seed_hosts = {host for node in members for host in node.seed_hosts}
    has_unmatched = not all(any(_has_address(node, host) for node in members) for host in seed_hosts)
    return has_unmatched or any("discovery.seed_providers" in node.settings for node in members)


def protect_shared_installations(
    nodes: Sequence[NodeEvidence], decisions: Sequence[RecoveryDecision]
) -> Iterator[RecoveryDecision]:
    """Yield the decisions, replacing those that conflict over a shared installation.

    Nodes on one host can run from the same installation directory. If changing its release would affect a node with a
    different target, the decision becomes UNKNOWN.
    """
    pairs = list(zip(nodes, decisions, strict=True))
    for node, decision in pairs:
        affected = [
            other.service
            for other, other_decision in pairs
            if (other.host, other.shared_home) == (node.host, node.shared_home)
            and other_decision.target != decision.target
        ]
        if node.shared_home and affected and decision.target not in {None, node.installed}:
            reason = f"It needs {decision.target}, but {format_names(affected)} also runs from {node.shared_home}."
            yield RecoveryDecision(WayOut.UNKNOWN, f"{reason} Install that release in a separate directory.")
        else:
            yield decision


def decide_recovery(node: NodeEvidence, members: Sequence[NodeEvidence], *, is_complete: bool) -> RecoveryDecision:
    """Choose the recovery strategy for a node.

    Set `is_complete` if `members` contains every node of the cluster.
    """
    if node.state is ServiceState.RUNNING:
        return RecoveryDecision(WayOut.NONE)
    if node.state in _WAITING:
        return RecoveryDecision(WayOut.UNKNOWN, _WAITING[node.state])
    causes = find_causes(node)
    if obstacle := _find_obstacle(node, causes):
        return obstacle
    installed = node.installed
    written_by = node.written_by
    assert installed is not None and written_by is not None, "unknown versions are an obstacle"  # noqa: PT018
    if installed < written_by:
        reason = f"No older release can open this data. To use {installed}, restore a snapshot into a new cluster."
        return RecoveryDecision(WayOut.FORWARD, reason, written_by)
    if installed == written_by:
        return _decide_repair(installed, causes)
    return _decide_unfinished_upgrade(members, installed, written_by, is_complete=is_complete)


def _find_obstacle(node: NodeEvidence, causes: Sequence[StartProblem]) -> RecoveryDecision | None:
    """Check for conditions that make it unsafe to start the node with any release.

    Return a decision that explains the problem and has no target release, or None if there is no such problem.
    """
    if _is_data_unusable(node):
        return RecoveryDecision(WayOut.SNAPSHOT, "No release can open this data. Keep it until you have recovered.")
    kinds = {cause.kind for cause in causes}
    installed = node.installed
    written_by = node.written_by
    if CauseKind.LOCKED_DATA in kinds and any(path.is_locked for path in node.data_paths):
        reason = "Another engine may be running on this data. Stop that process first, and never delete node.lock."
    elif node.settings_problem:
        reason = "Correct the settings file, and repeat the diagnosis before you start the node."
    elif installed is None and CauseKind.UNIT in kinds:
        reason = "Correct the unit, and repeat the diagnosis before you start the node."
    elif node.has_no_data:
        reason = (
            "A start would create an empty node, so check path.data and its mount. "
            "If the node has never finished a start, give it a new, empty data path."
        )
    elif installed is None or written_by is None or not node.is_config_known:
        reason = "The evidence is incomplete, so no version is known to be safe."
    elif _is_contradicted_by_log(node, written_by, installed):
        reason = "The log and the data disagree about the version. The engine may use a different data path."
    elif installed.engine is not written_by.engine:
        reason = f"{written_by} wrote this data. Start that engine again, and then check the migration with Shardlift."
    elif installed < written_by and node.is_upper_bound:
        reason = "This release does not store its version, so Shardlift cannot tell whether it has changed."
    else:
        return None
    return RecoveryDecision(WayOut.UNKNOWN, reason)


def _is_data_unusable(node: NodeEvidence) -> bool:
    """Return whether no release can open the node's data, not even the one that wrote it.

    Both the log and the data files must confirm the problem.
    """
    logged = classify_log_cause(node)
    written_by = node.written_by
    if logged is None:
        return False
    if logged.kind is CauseKind.CORRUPT_METADATA:
        return any(path.is_corrupt for path in node.data_paths)
    if logged.kind is not CauseKind.OLD_INDEX or written_by is None or written_by != node.installed:
        return False
    return any(find_index_incompatibility(written_by.image, index) for index in node.indices)


def _is_contradicted_by_log(node: NodeEvidence, written_by: NodeRelease, installed: NodeRelease) -> bool:
    if version := _LOGGED_VERSION.search(node.log_cause):
        return Version.parse(version[1]) > written_by.version and written_by.engine is installed.engine
    logged = classify_log_cause(node)
    return logged is not None and logged.kind is CauseKind.NEWER_DATA and written_by < installed


def _decide_repair(installed: NodeRelease, causes: Sequence[StartProblem]) -> RecoveryDecision:
    if causes and not any(cause.is_in_files for cause in causes):
        reason = f"{installed} has already written this data, so keep it installed, and fix the logged error."
        return RecoveryDecision(WayOut.REPAIR, reason, installed)
    return RecoveryDecision(WayOut.REPAIR, "The installed version is the one that last wrote the data.", installed)


def _decide_unfinished_upgrade(
    members: Sequence[NodeEvidence],
    installed: NodeRelease,
    written_by: NodeRelease,
    *,
    is_complete: bool,
) -> RecoveryDecision:
    upgraded = [other for other in members if other.written_by is not None and other.written_by > written_by]
    if is_complete and _can_finish_upgrade(members, installed):
        if any(other.written_by == installed for other in upgraded):
            return RecoveryDecision(WayOut.FORWARD, f"Other nodes already have data of {installed}.", installed)
        if any(map(_has_converted_keystore, members)) and any(map(_has_repairable_cause, members)):
            reason = "The new version has already converted the keystore, and the causes can be repaired."
            return RecoveryDecision(WayOut.FORWARD, reason, installed)
    remaining = [other for other in members if other not in upgraded]
    if len(upgraded) > len(remaining) and not any(other.state is ServiceState.RUNNING for other in remaining):
        reason = (
            f"Most nodes are upgraded and no old one is running, so {written_by} may be unable to rejoin. "
            f"Fix the cause on {installed}, or replace the node if the other nodes hold every shard."
        )
        return RecoveryDecision(WayOut.UNKNOWN, reason)
    reason = f"{installed} has not written to the data."
    if upgraded:
        reason += " Other nodes are upgraded, and must stay so. This node cannot rejoin if they formed a cluster alone."
    return RecoveryDecision(WayOut.BACK, reason, written_by)


def _can_finish_upgrade(members: Sequence[NodeEvidence], target: NodeRelease) -> bool:
    """Return whether the unfinished upgrade to `target` can be completed.

    The target release must be able to open every node's data. On nodes that already have it installed, the recovery
    steps must be able to fix every startup problem.
    """
    pending = [node for node in members if node.state.is_down and node.installed == target]
    # Moved data without a new commit shows that the target has rejected the metadata, even if the log is gone.
    if any(node.written_by and needs_legacy_layout(node, node.written_by) for node in pending):
        return False
    causes = (cause for node in pending for cause in find_causes(node))
    is_repairable = all(cause.kind in _REPAIRABLE and cause.is_in_files for cause in causes)
    return is_repairable and all(can_open_data(node, target) for node in members)


def _has_repairable_cause(node: NodeEvidence) -> bool:
    return node.state.is_down and any(cause.kind in _START_FAILURES for cause in find_causes(node))


def _has_converted_keystore(node: NodeEvidence) -> bool:
    """Return whether only the installed release can read the keystore."""
    if node.written_by is None or node.installed is None or not node.state.is_down:
        return False
    return has_unreadable_keystore(node, node.written_by) and not has_unreadable_keystore(node, node.installed)


def _has_address(node: NodeEvidence, seed_host: str) -> bool:
    """Return whether the seed host refers to this node. A name also matches without its domain."""
    names = {"localhost", "127.0.0.1", "::1", node.host, node.service, *node.aliases}
    names |= {node.settings.get(name, "") for name in ("node.name", "network.host", "network.publish_host")}
    host = seed_host.removesuffix(f":{node.settings.get('transport.port', 9300)}").strip("[]")
    return host in names or (":" not in host and host.partition(".")[0] in names)
