"""Planning and validation of a snapshot restore: the indices, their new names, and what they replace."""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from shardlift.errors import RefusedError, UsageError
from shardlift.messages.formatting import format_names, format_release, format_size
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import ClusterSettings, EngineKind, ObservedNode, ObservedSnapshot, Version
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.disk import get_high_watermark_headroom, is_disk_threshold_enabled
from shardlift.model.observation import find_oldest_node
from shardlift.model.rebuilt_names import IndexNames, is_rebuilt_name
from shardlift.model.restore import NO_INDICES, NameKind, RestoreOptions, SnapshotContents
from shardlift.model.upgrade_periods import can_restore
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.advice.remedy_requests import format_index_deletion
from shardlift.planning.restore.selection import (
    ALL_FEATURES,
    AUDIT_LOG,
    BACKING_PREFIXES,
    SECURITY_FEATURE,
    SECURITY_PREFIXES,
    SYSTEM_PREFIXES,
    RestoreSelection,
    list_other_system_names,
    list_plain_security_indices,
    select_features,
    select_snapshot_indices,
)

_REPLACEABLE = (NameKind.INDEX, NameKind.CLOSED)
_NAME_BYTES_MAX = 255
_FIRST_ELASTICSEARCH = 5
_FORK = Version(7, 10, 2)


class IncompleteSnapshotError(RefusedError):
    """Raised when a partial snapshot lacks shards of the requested indices."""

    def __init__(self, indices: Sequence[str]) -> None:
        super().__init__(
            f"the snapshot is missing shards of {format_names([*map(quote_name, indices)])}",
            remedy="exclude them, for example with the index pattern `*,-NAME`, or restore a different snapshot",
        )
        self.indices = indices


@dataclass(frozen=True, slots=True)
class RestoreContext:
    """The options and cluster information that affect a restore.

    `saved_objects`: the objects that Shardlift saved with the snapshot, if any.
    `streams`: the target's data streams.
    `unfinished`: the indices that the snapshot has saved while a rebuild was still filling them.
    `features_only`: whether the target restores system indices only as feature states, as Elasticsearch 8 does.
    """

    options: RestoreOptions = field(default_factory=RestoreOptions)
    saved_objects: ClusterObjects | None = None
    streams: Mapping[str, Sequence[str]] = field(default_factory=dict)
    features_only: bool = False
    unfinished: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The indices, data streams and state that a restore creates or replaces.

    `names`: the indices and data streams to request.
    `indices`, `streams`: the new names, keyed by the old ones.
    `aliases`: whether the engine restores their aliases.
    `bytes`: the size of their primaries, or None if unknown.
    `left_out`: system indices and data streams that match the patterns but are skipped.
    `replaced`: existing indices that are closed and overwritten, which frees `replaced_bytes`.
    `detached`: the restored indices that no longer belong to their existing data stream, each with that stream.
    `members`: the backing indices of each data stream in `streams`, by their old names.
    """

    names: tuple[str, ...]
    indices: Mapping[str, str]
    aliases: bool
    bytes: int | None
    left_out: tuple[str, ...]
    streams: Mapping[str, str] = field(default_factory=dict)
    replaced: tuple[str, ...] = ()
    replaced_bytes: int = 0
    detached: Mapping[str, str] = field(default_factory=dict)
    global_state: bool = False
    feature_states: tuple[str, ...] = ()
    members: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @property
    def is_destructive(self) -> bool:
        return bool(self.replaced or self.global_state or self.feature_states)

    @property
    def replaces_user_data(self) -> bool:
        """Whether it overwrites more than the security index, which even an empty cluster has."""
        return not all(name.startswith(SECURITY_PREFIXES) for name in self.replaced)

    @property
    def security_indices(self) -> list[str]:
        """The indices with users and roles that are restored like any index, because no feature state has them."""
        return [name for name in self.names if name.startswith(SECURITY_PREFIXES)]


def plan_restore(
    contents: SnapshotContents,
    wanted: str,
    renaming: RenamePattern,
    existing_names: Mapping[str, NameKind],
    context: RestoreContext | None = None,
) -> RestorePlan:
    """Plan the restore of the indices that match `wanted`, a comma-separated list of names and patterns.

    `existing_names` holds the names that exist in the target. Raise UsageError if nothing is selected, and RefusedError
    if a name is in use or an index lacks shards.
    """
    context = context or RestoreContext()
    options = context.options
    features = select_features(contents, context.options)
    only_state = not wanted and bool(features or options.global_state) and _has_no_user_data(contents)
    security = list_plain_security_indices(contents) if SECURITY_FEATURE in features else []
    wanted = wanted and (",".join(name for name in wanted.split(",") if name not in security) or NO_INDICES)
    contents = _exclude_unfinished_copies(contents, wanted, renaming, context.unfinished)
    selection = select_snapshot_indices(
        contents, NO_INDICES if only_state else wanted or "*", (context.saved_objects or ClusterObjects()).data_streams
    )
    names = _exclude_live_system_indices(selection.names, wanted, renaming, {} if options.replace else existing_names)
    system = list_other_system_names(contents, selection.streams) if ALL_FEATURES in options.feature_states else []
    names = _add_system_names(names, [*(name for name in system if name not in existing_names), *security], renaming)
    left_out = {*selection.left_out, *selection.names} - {*names}
    if context.features_only:
        features |= _find_feature_states(names, contents, renaming, {} if options.replace else existing_names)
    feature_indices = {index: index for name in sorted(features) for index in contents.feature_states.get(name, ())}
    names = [name for name in names if name not in feature_indices]
    indices, streams = _compute_new_names(names, selection, renaming, context)
    if missing := sorted({*indices, *feature_indices} & contents.incomplete):
        raise IncompleteSnapshotError(missing)
    _require_no_later_copies(indices, existing_names)
    in_new_streams = {index for stream in streams for index in selection.streams[stream]}
    replaceable = [*(new for old, new in indices.items() if options.replace and old not in in_new_streams), *security]
    replaced = dict.fromkeys(new for new in replaceable if existing_names.get(new) in _REPLACEABLE)
    # No response lists a data stream's backing indices, so one with an unusual name could collide with a closed index.
    unsure = [_rename_backing_index(name, renaming) for name in contents.indices if streams and name.startswith(".")]
    closed = [name for name in unsure if existing_names.get(name) is NameKind.CLOSED]
    _require_unused_names(
        [name for name in (*streams.values(), *indices.values(), *closed) if name not in replaced], existing_names
    )
    attached = {stream: {*members} for stream, members in context.streams.items()}
    detached = {
        index: stream
        for stream, members in selection.streams.items()
        for index in members
        if indices.get(index) == index and stream in attached and index not in attached[stream]
    }
    _require_same_streams(detached, context.streams)
    sizes = contents.sizes or {}
    owners = {old: new for old, new in (indices | streams).items() if old not in security}
    return RestorePlan(
        names=(*indices, *streams),  # OpenSearch's security plugin does not resolve data streams to indices
        indices=indices | feature_indices,
        aliases=replaced.keys() <= {*security}
        and _can_engine_restore_aliases(owners, existing_names, context.saved_objects),
        bytes=None if contents.sizes is None else sum(sizes.get(name, 0) for name in (*indices, *feature_indices)),
        left_out=tuple(sorted(left_out - {*feature_indices})),
        streams=streams,
        replaced=tuple(replaced),
        replaced_bytes=sum(sizes.get(old, 0) for old, new in indices.items() if new in replaced),
        detached=detached,
        global_state=options.global_state,
        feature_states=tuple(sorted(features)),
        members={stream: selection.streams[stream] for stream in streams},
    )


def describe_overwrite(plan: RestorePlan, cluster: str) -> str:
    """Describe the data that the restore will overwrite, for the operator's confirmation."""
    parts = [
        f"the documents in {format_names([*map(quote_name, plan.replaced)])}" if plan.replaced else "",
        "the persistent cluster settings, templates, pipelines, stored scripts and ILM policies"
        if plan.global_state
        else "",
        f"all system indices of the features {', '.join(map(quote_name, plan.feature_states))}"
        if plan.feature_states
        else "",
        "all native users, roles and API keys, which can lock you out" if "security" in plan.feature_states else "",
    ]
    return f"in {cluster}, the restore will replace {'; '.join(filter(None, parts))}"


def _exclude_unfinished_copies(
    contents: SnapshotContents, wanted: str, renaming: RenamePattern, unfinished: Collection[str]
) -> SnapshotContents:
    """Return the contents without the unfinished copies. One that is requested by name must get a different name."""
    requested = {*wanted.split(",")}.intersection(unfinished)
    originals = IndexNames(contents.indices)
    if lacking := sorted(name for name in requested if not (renaming.pattern or originals.list_earlier(name))):
        raise RefusedError(
            f"the snapshot was taken during the rebuild of {quote_name(lacking[0])}, and lacks documents",
            remedy="restore a different snapshot; or restore what it has under a new name with --rename 'restored-*'",
        )
    skipped = {name for name in unfinished if name not in requested or originals.list_earlier(name)}
    return replace(contents, indices=tuple(name for name in contents.indices if name not in skipped))


def _require_no_later_copies(indices: Mapping[str, str], existing_names: Mapping[str, NameKind]) -> None:
    """Raise RefusedError if an index has been rebuilt since the snapshot. Searches would find its documents twice."""
    existing = IndexNames(
        name for name, kind in existing_names.items() if kind in _REPLACEABLE and is_rebuilt_name(name)
    )
    for name in indices.values():
        if existing_names.get(name) not in _REPLACEABLE and (copies := existing.list_later(name)):
            raise RefusedError(
                f"{quote_name(name)} has been rebuilt as {quote_name(copies[0])}, which a restore cannot overwrite",
                remedy=advise(
                    "restore under new names with --rename 'restored-*'; or restore a snapshot from after the rebuild; "
                    "or first {}",
                    format_index_deletion(copies[0]),
                ),
            )


def _add_system_names(names: Sequence[str], system: Sequence[str], renaming: RenamePattern) -> list[str]:
    """Add the system indices that come with the requested feature states."""
    if system and renaming.pattern:
        raise UsageError(
            f"the feature states include {quote_name(system[0])}, which only works under its own name",
            field="rename",
            value=renaming.replacement,
            remedy="restore the feature states separately, with --indices '-*'",
        )
    return [*dict.fromkeys((*names, *system))]


def _has_no_user_data(contents: SnapshotContents) -> bool:
    return all(name.startswith(SYSTEM_PREFIXES) for name in (*contents.indices, *contents.data_streams))


def _exclude_live_system_indices(
    names: Sequence[str], wanted: str, renaming: RenamePattern, taken: Collection[str]
) -> Sequence[str]:
    """Skip system indices that already exist in the target, so that they do not block the restore of other indices."""
    patterns = {*wanted.split(",")}

    def is_system_or_unrequested_audit_index(name: str) -> bool:
        system = name.startswith(SYSTEM_PREFIXES) and not name.startswith(BACKING_PREFIXES)
        return system or (name.startswith(AUDIT_LOG) and name not in patterns)

    return [
        name for name in names if not (is_system_or_unrequested_audit_index(name) and renaming.apply(name) in taken)
    ] or names


def _find_feature_states(
    names: Collection[str], contents: SnapshotContents, renaming: RenamePattern, existing_names: Mapping[str, NameKind]
) -> set[str]:
    """Return the feature states that contain these system indices. The engine replaces all indices of a feature."""
    features = {feature for feature, indices in contents.feature_states.items() if not {*indices}.isdisjoint(names)}
    for feature in sorted(features):
        if renaming.pattern:
            raise UsageError(
                f"Elasticsearch cannot rename the system indices of {quote_name(feature)} during a restore",
                field="rename",
                value=renaming.replacement,
                remedy="restore them without renaming, perhaps into a different cluster",
            )
        families = {_get_system_index_prefix(index) for index in contents.feature_states[feature]}
        _require_unused_names(
            [name for name in existing_names if _get_system_index_prefix(name) in families], existing_names
        )
    return features


def _get_system_index_prefix(name: str) -> str:
    """Return the prefix that all versions of a system index share with their alias, such as `.kibana`."""
    return name[:1] + re.split("[-_]", name[1:], maxsplit=1)[0]


def _compute_new_names(
    names: Sequence[str], selection: RestoreSelection, renaming: RenamePattern, context: RestoreContext
) -> tuple[dict[str, str], dict[str, str]]:
    """Return two mappings from old to new names: one for indices and one for data streams.

    When an existing data stream is overwritten, only its backing indices are included, not the stream itself.
    """
    chosen = {name: renaming.apply(name) for name in names}
    _require_valid_names([new for old, new in chosen.items() if not old.startswith(".")])
    indices = {old: new for old, new in chosen.items() if old not in selection.streams}
    streams = {}
    for old in (name for name in names if name in selection.streams):
        if not (context.options.replace and chosen[old] == old and old in context.streams):
            streams[old] = chosen[old]
        indices |= {index: _rename_backing_index(index, renaming) for index in selection.streams[old]}
    _require_valid_names([*indices.values(), *streams.values()], dots=True)
    return indices, streams


def _require_same_streams(detached: Mapping[str, str], streams: Mapping[str, Sequence[str]]) -> None:
    """Raise RefusedError if a data stream was recreated after the snapshot.

    Such a stream would later roll over onto the names of the restored indices.
    """
    for index, stream in detached.items():
        if index > streams[stream][-1] and index.startswith(BACKING_PREFIXES):
            raise RefusedError(
                f"the data stream {quote_name(stream)} was recreated after the snapshot, without {quote_name(index)}",
                remedy="restore it under a new name, such as `restored-*`; or delete the new data stream first",
            )


def _can_engine_restore_aliases(
    restored: Mapping[str, str], existing_names: Mapping[str, NameKind], saved: ClusterObjects | None
) -> bool:
    """Return whether it is safe to let the engine restore the aliases.

    The engine restores all aliases or none, and an alias that already exists could return each document twice.
    """
    if any(old != new for old, new in restored.items()):
        return False
    if saved is not None:
        return all(alias not in existing_names for owner in restored for alias in saved.aliases.get(owner, ()))
    families = {_get_system_index_prefix(name) for name in restored}
    return not any(
        kind is NameKind.ALIAS and (not name.startswith(SYSTEM_PREFIXES) or _get_system_index_prefix(name) in families)
        for name, kind in existing_names.items()
    )


def check_snapshot_version(snapshot: ObservedSnapshot, cluster: str, nodes: Sequence[ObservedNode]) -> list[str]:
    """Return a warning if the snapshot may have files that a node cannot read. Raises RefusedError if that is certain.

    A snapshot from an upgrade is not refused, because the indices that stayed on old nodes can be restored.
    """
    require_compatible_snapshot(snapshot, cluster, nodes)
    oldest = find_oldest_node(nodes).version
    if can_restore(oldest, snapshot):
        return []
    reason = f"it was taken during the upgrade to {snapshot.required_version}"
    return [f"this snapshot may fail to restore on {oldest}, because {reason}"]


def require_compatible_snapshot(snapshot: ObservedSnapshot, cluster: str, nodes: Sequence[ObservedNode]) -> None:
    """Raise RefusedError if a node is older than the snapshot, or runs an engine that cannot read it."""
    with suppress(ValueError):  # some releases report no version, so leave the check to the engine
        version = Version.parse(snapshot.version)
        oldest = find_oldest_node(nodes)
        engine = EngineKind.ELASTICSEARCH if version.major >= _FIRST_ELASTICSEARCH else EngineKind.OPENSEARCH
        forked = engine is EngineKind.ELASTICSEARCH and version <= _FORK
        if version > oldest.version if engine is oldest.engine else not forked:
            snapshot_release = format_release(f"{engine}:{version}")
            runs = format_release(f"{oldest.engine}:{oldest.version}")
            raise RefusedError(
                f"{quote_name(snapshot.name)} was taken on {snapshot_release}, "
                f"and {cluster} runs {runs}, which cannot read it",
                remedy=f"restore it into a cluster that runs {snapshot_release} or later",
            )


def require_restore_space(
    plan: RestorePlan, cluster: str, nodes: Sequence[ObservedNode], settings: ClusterSettings
) -> None:
    """Raise RefusedError if the primaries do not fit below the high watermarks. Skip the check if sizes are unknown."""
    room = 0
    for node in (node for node in nodes if node.is_data_node and not node.is_dedicated_frozen_node):
        if not node.disks:
            return
        for disk in dict.fromkeys(node.disks):  # paths on one file system report the same numbers
            headroom = (
                get_high_watermark_headroom(settings, disk.total_bytes) if is_disk_threshold_enabled(settings) else 0
            )
            room += max(disk.available_bytes - (headroom or 0), 0)
    if plan.bytes is not None and plan.bytes - plan.replaced_bytes > room:
        raise RefusedError(
            f"the primaries need {format_size(plan.bytes)}, "
            f"but {cluster} has only {format_size(room)} of usable disk space",
            remedy="restore fewer indices, or free up disk space below the high watermark",
        )


def _rename_backing_index(index: str, renaming: RenamePattern) -> str:
    prefix = next((candidate for candidate in BACKING_PREFIXES if index.startswith(candidate)), "")
    return prefix + renaming.apply(index.removeprefix(prefix))


def _require_valid_names(names: Collection[str], *, dots: bool = False) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            problem = f"{count} indices would be renamed to {quote_name(name)}"
            remedy = "include the old name in the new one"
        elif not name or name.startswith(("_", "-", "+") if dots else ("_", "-", "+", ".")):
            problem, remedy = f"{quote_name(name)} is not a valid index name", "start it with a letter or a digit"
        elif len(name.encode()) > _NAME_BYTES_MAX:
            problem, remedy = f"the name {quote_name(name)} is too long", f"use at most {_NAME_BYTES_MAX} bytes"
        else:
            continue
        raise UsageError(problem, field="rename", value=name, remedy=remedy)


def _require_unused_names(names: Sequence[str], existing_names: Mapping[str, NameKind]) -> None:
    if conflicts := [name for name in dict.fromkeys(names) if name in existing_names]:
        suffix = f"; also in use: {format_names([*map(quote_name, conflicts[1:])])}" if conflicts[1:] else ""
        raise RefusedError(
            f"{quote_name(conflicts[0])} is {existing_names[conflicts[0]]}, "
            f"and a restore overwrites nothing by default{suffix}",
            remedy="restore under new names with --rename 'restored-*'; or choose different indices; or "
            + (
                "delete it first" if existing_names[conflicts[0]] is NameKind.ALIAS else "overwrite them with --replace"
            ),
        )
