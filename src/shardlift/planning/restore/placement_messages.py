"""Messages about restored indices that cannot start where their settings place them, or whose files are gone."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name, request
from shardlift.model.backups import Mount
from shardlift.model.restore import DroppedFilter, IndexSettings, MissingDependency
from shardlift.planning.lifecycle_work import ILM_PIN
from shardlift.planning.restore.placement import Placement

FILTER_KIND = "allocation_filter"


def format_filters(filters: IndexSettings) -> str:
    return ", ".join(f"{quote_name(key)}={quote_name(value)}" for key, value in filters.items())


def describe_unmet_filters(indices: Iterable[str], filters: IndexSettings) -> str:
    return f"no eligible node meets the allocation filter {format_filters(filters)} of {_format_names(indices)}"


def describe_dropped_filters(dropped: Iterable[DroppedFilter], *, is_done: bool) -> Iterator[str]:
    """Yield one warning for each filter."""
    indices: dict[tuple[str, str], list[str]] = {}
    for entry in dropped:
        indices.setdefault((entry.setting, entry.value), []).append(entry.index)
    verb = "dropped" if is_done else "will drop"
    for (key, value), names in indices.items():
        pin = ". If ILM set it for a shrink, that shrink cannot continue" if key == ILM_PIN else ""
        yield f"{describe_unmet_filters(names, {key: value})}, so the restore {verb} that filter{pin}"


def describe_unplaced_replicas(placements: Mapping[str, Placement]) -> Iterator[str]:
    """Yield one warning for all indices that have the same number of nodes, if they need more."""
    groups: dict[int, dict[str, int]] = {}
    for name, placement in placements.items():
        if placement.nodes and placement.unplaced_copies:
            groups.setdefault(placement.nodes, {})[name] = placement.unplaced_copies
    for nodes, copies in sorted(groups.items()):
        yield (
            f"{pluralize(sum(copies.values()), 'replica shard')} of {_format_names(copies)} will stay unassigned, "
            f"because only {pluralize(nodes, 'node')} can hold {'that index' if len(copies) == 1 else 'each index'}"
        )


def describe_absent_nodes(placements: Mapping[str, Placement]) -> str:
    nodes = sorted({node for placement in placements.values() for node in placement.awaited})
    return (
        f"the allocation filters of {_format_names(placements)} match no node that is in the cluster now, but may "
        f"match {_format_names(nodes)}, which {'is' if len(nodes) == 1 else 'are'} down or not responding"
    )


def report_unchanged_filters(index: str, changes: Mapping[str, str | None], error: str) -> MissingDependency:
    reason = f"Shardlift could not update its allocation filters: {error}"
    return MissingDependency(FILTER_KIND, index, reason, "send " + request("PUT {}/_settings", index, body=changes))


def describe_lost_mounts(mounts: Sequence[Mount]) -> str:
    sources = sorted({mount.snapshot for mount in mounts})
    noun, verb = "snapshot" if len(sources) == 1 else "snapshots", "is" if len(mounts) == 1 else "are"
    indices = _format_names(mount.index for mount in mounts)
    return (
        f"no repository has the {noun} {_format_names(sources)}, from which {indices} {verb} mounted, and later "
        "snapshots of a mounted index contain no data"
    )


def make_lost_mounts_error(mounts: Sequence[Mount]) -> RefusedError:
    return RefusedError(
        describe_lost_mounts(mounts),
        remedy="register the repository that has the source snapshot; or exclude these indices or their data streams, "
        "for example with the index pattern `*,-NAME`",
    )


def _format_names(names: Iterable[str]) -> str:
    return format_names([*map(quote_name, names)])
