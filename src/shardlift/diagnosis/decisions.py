"""Selection of a recovery strategy for each node of a cluster. Performs no I/O.

The preferred target is the release that last wrote the node's data, because starting that release does not
upgrade the data. Once the node is running, Shardlift can check and rehearse the actual upgrade. The target is never
older than that release. It is newer if the cluster has left that release behind, or if that release would not start.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from shardlift.diagnosis.causes import CauseKind, StartProblem, affects_every_version, classify_log_cause, find_causes
from shardlift.diagnosis.compatibility import (
    can_open_data,
    has_unreadable_keystore,
    list_compatible_releases,
    list_damaged_plugins,
    needs_legacy_layout,
    rejects_index_setting,
)
from shardlift.diagnosis.evidence import RESTORING_DIR, NodeEvidence, ServiceState
from shardlift.diagnosis.membership import find_required_release, has_unexamined_members, is_linked_to_upgraded_node
from shardlift.diagnosis.progress import has_untried_repair
from shardlift.messages.formatting import format_names
from shardlift.model import Version
from shardlift.planning.paths.versions import find_index_incompatibility
from shardlift.releases.engine_release import EngineRelease

_LOGGED_VERSION = re.compile(r"cannot (?:down|up)grade a node from version \[([0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4})\]")
_REJECTED_INDEX = re.compile(r"(?i)failed to parse mapping|unable to upgrade the mappings")
_START_FAILURES = frozenset(
    {CauseKind.REMOVED_SETTING, CauseKind.OUTDATED_PLUGIN, CauseKind.DAMAGED_PLUGIN, CauseKind.JVM_OPTIONS}
)
_REPAIRABLE = _START_FAILURES | {
    CauseKind.NEWER_KEYSTORE,
    CauseKind.UNTRIED_VERSION,
    CauseKind.BROKEN_PACKAGE,
    CauseKind.MIXED_VERSIONS,
    CauseKind.MASKED_UNIT,
    CauseKind.MISSING_ROLE,
    CauseKind.UNFINISHED_RECOVERY,
}
_FIX_JOIN = "Fix the logged error, which can be on this node or on the others. Then restart the node that you changed."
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
    target: EngineRelease | None = None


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


def decide_recovery(node: NodeEvidence, members: Sequence[NodeEvidence], *, is_adopted: bool) -> RecoveryDecision:
    """Choose the recovery strategy for a node. The members of an adopted cluster are known, and not just inferred."""
    are_all_up = all(
        other.join_problem or (other.state is ServiceState.RUNNING and not other.is_refused) for other in members
    )
    if node.join_problem and are_all_up:  # or else the missing nodes may be its cause
        return RecoveryDecision(WayOut.REPAIR, _FIX_JOIN, node.written_by)
    if node.state is ServiceState.RUNNING and not node.is_refused:
        return RecoveryDecision(WayOut.NONE)
    if node.state in _WAITING:
        return RecoveryDecision(WayOut.UNKNOWN, _WAITING[node.state])
    causes = find_causes(node)
    decision = _find_obstacle(node, causes) or _choose_release(node, members, causes, is_adopted=is_adopted)
    if decision.target and rejects_index_setting(node, decision.target):
        return _choose_fixed_release(node, decision.target)
    return decision


def _choose_fixed_release(node: NodeEvidence, rejecting: EngineRelease) -> RecoveryDecision:
    """Replace a target that cannot start with the node's data by a later release of the same major version."""
    fixed = [
        release
        for release in list_compatible_releases(node)
        if release > rejecting and release.version.major == rejecting.version.major
    ]
    reason = f"{rejecting} cannot start with this data."
    if not fixed or node.installed is None:
        return RecoveryDecision(WayOut.UNKNOWN, f"{reason} No later release is known to open it.")
    target = node.installed if node.installed in fixed else fixed[-1]
    way_out = WayOut.BACK if target < node.installed else WayOut.FORWARD
    return RecoveryDecision(way_out, f"{reason} {target} has the fix.", target)


def _choose_release(
    node: NodeEvidence, members: Sequence[NodeEvidence], causes: Sequence[StartProblem], *, is_adopted: bool
) -> RecoveryDecision:
    installed = node.installed
    written_by = node.written_by
    assert installed is not None and written_by is not None, "unknown versions are an obstacle"  # noqa: PT018
    is_complete = is_adopted or not has_unexamined_members(members)
    if (required := find_required_release(node, members)) or node.is_refused:
        is_certain = is_adopted or is_linked_to_upgraded_node(node, members) or installed == required
        return _decide_catch_up(node, required if is_certain and (is_complete or node.is_refused) else None)
    if installed < written_by:
        reason = f"No older release can open this data. To use {installed}, restore a snapshot into a new cluster."
        return RecoveryDecision(WayOut.FORWARD, reason, written_by)
    if installed == written_by:
        return _decide_repair(node, installed, causes)
    return _decide_unfinished_upgrade(node, members, installed, written_by, is_complete=is_complete)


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
    elif node.settings_problem or (node.unreadable_files and not node.is_config_known):
        subject = "settings file" if node.settings_problem else "permissions"
        reason = f"Correct the {subject}, and repeat the diagnosis before you start the node."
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


def _is_contradicted_by_log(node: NodeEvidence, written_by: EngineRelease, installed: EngineRelease) -> bool:
    if version := _LOGGED_VERSION.search(node.log_cause):
        return Version.parse(version[1]) > written_by.version and written_by.engine is installed.engine
    logged = classify_log_cause(node)
    return logged is not None and logged.kind is CauseKind.NEWER_DATA and written_by < installed


def _decide_catch_up(node: NodeEvidence, required: EngineRelease | None) -> RecoveryDecision:
    """Decide for a node that cannot rejoin with its version. `required` is None if its cluster is not fully known."""
    problem = f"The other nodes are upgraded, so {node.written_by} cannot rejoin them."
    if required is None:
        problem = f"Its cluster refuses {node.written_by}." if node.is_refused else problem
        remedy = "Repeat the diagnosis with all hosts of this cluster, as its seed hosts name them, and no others."
        return RecoveryDecision(WayOut.UNKNOWN, f"{problem} {remedy}")
    installed = node.installed
    is_suitable = installed is not None and installed > required and installed.version.major == required.version.major
    target = installed if installed and is_suitable else required
    if _can_finish_upgrade([node], target):
        return RecoveryDecision(WayOut.FORWARD, problem, target)
    remedy = f"Fix the cause on {target}, or" if can_open_data(node, target) else f"{target} may not open its data, so"
    return RecoveryDecision(WayOut.UNKNOWN, f"{problem} {remedy} replace the node if the others hold every shard.")


def _decide_repair(node: NodeEvidence, installed: EngineRelease, causes: Sequence[StartProblem]) -> RecoveryDecision:
    if causes and not any(cause.is_in_files for cause in causes):
        if _REJECTED_INDEX.search(node.log_cause):
            reason = (
                f"{installed} rejects the metadata of an index that it has written. If the logged error names a "
                "missing plugin or file, restore that, and start the node. Otherwise, only a newer release may start."
            )
            return RecoveryDecision(WayOut.UNKNOWN, reason)
        reason = f"{installed} has already written this data, so keep it installed, and fix the logged error."
        return RecoveryDecision(WayOut.REPAIR, reason, installed)
    return RecoveryDecision(WayOut.REPAIR, "The installed version is the one that last wrote the data.", installed)


def _decide_unfinished_upgrade(
    node: NodeEvidence,
    members: Sequence[NodeEvidence],
    installed: EngineRelease,
    written_by: EngineRelease,
    *,
    is_complete: bool,
) -> RecoveryDecision:
    upgraded = [other for other in members if other.written_by is not None and other.written_by > written_by]
    can_finish = is_complete and _can_finish_upgrade(members, installed)
    if can_finish and (reason := _find_reason_to_finish(node, members, installed, written_by)):
        return RecoveryDecision(WayOut.FORWARD, reason, installed)
    if node.has_failed_revert and not _has_repair_that_revert_lacks(node, written_by):
        reason = (
            f"A revert to {written_by} has already failed, so it would probably fail again. "
            "Fix the cause, and then retry the task or start the node."
        )
        return RecoveryDecision(WayOut.UNKNOWN, reason)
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


def _find_reason_to_finish(
    node: NodeEvidence, members: Sequence[NodeEvidence], installed: EngineRelease, written_by: EngineRelease
) -> str:
    """Return why finishing the upgrade is better than going back, or an empty string."""
    if any(other.written_by == installed for other in members):
        return f"Other nodes already have data of {installed}."
    if any(map(_has_converted_keystore, members)) and any(map(_has_repairable_cause, members)):
        return "The new version has already converted the keystore, and the causes can be repaired."
    if any(_fails_on_every_version(other) for other in members if other.installed == installed):
        return f"{written_by} would fail for the same cause."
    if node.has_failed_revert and _has_repairable_cause(node):
        return f"A revert to {written_by} has already failed, and the causes can be repaired."
    return ""


def _can_finish_upgrade(members: Sequence[NodeEvidence], target: EngineRelease) -> bool:
    """Return whether the unfinished upgrade to `target` can be completed.

    The target release must be able to open every node's data. On nodes that already have it installed, the recovery
    steps must be able to fix every startup problem.
    """
    pending = [node for node in members if node.state.is_down and node.installed == target]
    return all(map(_is_repairable, pending)) and all(can_open_data(node, target) for node in members)


def _is_repairable(node: NodeEvidence) -> bool:
    if any(RESTORING_DIR in path.entries for path in node.data_paths):
        return False
    # Moved data without a new commit suggests that the new release has rejected the metadata, even if the log is gone.
    if node.written_by and needs_legacy_layout(node, node.written_by) and not _fails_on_every_version(node):
        return False
    return all(
        cause.kind in _REPAIRABLE if cause.is_in_files else affects_every_version(node, cause)
        for cause in find_causes(node)
    )


def _has_repair_that_revert_lacks(node: NodeEvidence, old: EngineRelease) -> bool:
    return needs_legacy_layout(node, old) or has_unreadable_keystore(node, old) or bool(list_damaged_plugins(node))


def _fails_on_every_version(node: NodeEvidence) -> bool:
    return node.state.is_down and any(affects_every_version(node, cause) for cause in find_causes(node))


def _has_repairable_cause(node: NodeEvidence) -> bool:
    """Return whether the node has a cause that the steps repair, or earlier steps have already repaired one."""
    has_cause = any(cause.kind in _START_FAILURES for cause in find_causes(node))
    return node.state.is_down and (has_cause or has_untried_repair(node))


def _has_converted_keystore(node: NodeEvidence) -> bool:
    """Return whether only the installed release can read the keystore."""
    if node.written_by is None or node.installed is None or not node.state.is_down:
        return False
    return has_unreadable_keystore(node, node.written_by) and not has_unreadable_keystore(node, node.installed)
