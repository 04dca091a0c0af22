"""Which indices a restore brings back under which names, and why it may not. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from shardlift.errors import RefusedError, UsageError
from shardlift.model import ClusterSettings, EngineKind, NodeSeen, SnapshotSeen, Version
from shardlift.model.disk import free_at_high, thresholds_enabled
from shardlift.model.restore import Contents, NameKind
from shardlift.model.values.names import did_you_mean
from shardlift.model.values.renaming import Renaming
from shardlift.text.printed import named
from shardlift.text.readable import release_name, size, some

# Names with a dot belong to the engine and its plugins. So do these, which each cluster fills by itself.
_SYSTEM = (".", "ilm-history-", "top_queries-")
_BACKING = (".ds-", ".fs-")  # the engines rename what follows these
_NAME_BYTES_MAX = 255
_FIRST_ELASTICSEARCH = 5
_FORK = Version(7, 10, 2)


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """`names`: the indices and data streams to ask for. `indices`: the new name of each index, by its old one.

    `aliases`: the indices get those that they had. `bytes`: of their primaries, None if unknown. `left_out`: system
    indices and data streams that the patterns match.
    """

    names: tuple[str, ...]
    indices: Mapping[str, str]
    aliases: bool
    bytes: int | None
    left_out: tuple[str, ...]


def plan_restore(contents: Contents, wanted: str, renaming: Renaming, taken: Mapping[str, NameKind]) -> RestorePlan:
    """Return what to restore. `wanted`: names and patterns joined by commas. `taken`: the names in the target.

    Raises UsageError if the request means nothing, and RefusedError if a name is taken or an index lacks shards.
    """
    members = {stream: [one for one in contents.indices if _backs(one, stream)] for stream in contents.data_streams}
    inside = {index for indices in members.values() for index in indices}
    matched = _matching([*(one for one in contents.indices if one not in inside), *members], wanted or "*")
    names = [name for name in matched if not name.startswith(_SYSTEM)]
    if not names:
        what = "only system indices, which Shardlift leaves out" if matched else "nothing"
        raise UsageError(
            f"{wanted or '*'} matches {what} in the snapshot",
            field="indices",
            value=wanted,
            remedy="name other indices, or take another snapshot",
        )
    streams = {name: renaming.apply(name) for name in names if name in members}
    indices = {name: renaming.apply(name) for name in names if name not in members}
    _require_valid([*indices.values(), *streams.values()])
    indices |= {index: _renamed_member(index, renaming) for stream in streams for index in members[stream]}
    _require_valid([*indices.values(), *streams.values()], dots=True)
    if lacking := sorted(indices.keys() & contents.incomplete):
        raise RefusedError(
            f"the snapshot lacks shards of {some([*map(named, lacking)])}",
            remedy="leave them out, as with the indices `*,-NAME`, or restore another snapshot",
        )
    # No answer says which indices a data stream has. One with an unusual name could still meet a closed index.
    unsure = [_renamed_member(one, renaming) for one in contents.indices if streams and one.startswith(".")]
    closed = [name for name in unsure if taken.get(name) is NameKind.CLOSED]
    _require_free([*streams.values(), *indices.values(), *closed], taken)
    # No answer says which aliases a snapshot has either. One that exists would show each document twice.
    in_use = any(kind is NameKind.ALIAS and not name.startswith(_SYSTEM) for name, kind in taken.items())
    return RestorePlan(
        names=(*indices, *streams),  # the security plugin of OpenSearch finds no index by its data stream
        indices=indices,
        aliases=not in_use and all(old == new for old, new in indices.items()),
        bytes=None if contents.sizes is None else sum(contents.sizes.get(name, 0) for name in indices),
        left_out=tuple(name for name in matched if name.startswith(_SYSTEM)),
    )


def require_readable(snapshot: SnapshotSeen, cluster: str, nodes: Sequence[NodeSeen]) -> None:
    """Raise RefusedError if a node is older than the snapshot, or of an engine that cannot read it."""
    with suppress(ValueError):  # some releases name no version; then the engine decides
        version, oldest = Version.parse(snapshot.version), min(nodes, key=lambda node: node.release)
        engine = EngineKind.ELASTICSEARCH if version.major >= _FIRST_ELASTICSEARCH else EngineKind.OPENSEARCH
        forked = engine is EngineKind.ELASTICSEARCH and version <= _FORK
        if version > oldest.version if engine is oldest.engine else not forked:
            taken, runs = release_name(f"{engine}:{version}"), release_name(f"{oldest.engine}:{oldest.version}")
            raise RefusedError(
                f"{named(snapshot.name)} is a snapshot of {taken}, and {cluster} runs {runs}, which cannot read it",
                remedy=f"restore it into a cluster of {taken} or newer",
            )


def require_room(plan: RestorePlan, cluster: str, nodes: Sequence[NodeSeen], settings: ClusterSettings) -> None:
    """Raise RefusedError if the primaries do not fit below the high watermarks. Unknown sizes refuse nothing."""
    room = 0
    for node in (node for node in nodes if node.holds_data and not node.only_caches):
        if node.disk_total_bytes is None or node.disk_available_bytes is None:
            return
        kept = free_at_high(settings, node.disk_total_bytes) if thresholds_enabled(settings) else 0
        room += max(node.disk_available_bytes - (kept or 0), 0)
    if plan.bytes is not None and plan.bytes > room:
        raise RefusedError(
            f"the primaries need {size(plan.bytes)}, and the disks of {cluster} have room for {size(room)}",
            remedy="restore fewer indices, or free disk space below the high watermark",
        )


def _matching(known: Sequence[str], wanted: str) -> list[str]:
    """Return what the words match, in their order. One that begins with a minus takes its matches out again."""
    found: set[str] = set()
    for word in wanted.split(","):
        if word.startswith("-"):
            found -= {name for name in found if _matches(word[1:], name)}
            continue
        if "*" not in word and word not in known:
            raise UsageError(
                f"the snapshot has no index or data stream {named(word)}",
                field="indices",
                value=wanted,
                remedy=f"{did_you_mean(word, known)}it has {some([*map(named, sorted(known))]) or 'none'}",
            )
        found |= {name for name in known if _matches(word, name)}
    return sorted(found)


def _matches(pattern: str, name: str) -> bool:
    first, *parts = pattern.split("*")
    if not parts:
        return name == pattern
    at = len(first)
    for part in parts[:-1]:
        if (at := name.find(part, at)) < 0:
            return False
        at += len(part)
    return name.startswith(first) and name[at:].endswith(parts[-1])


def _backs(index: str, stream: str) -> bool:
    """Return whether this is an index of the data stream: `.ds-NAME-2026.01.05-000001`, perhaps behind a prefix."""
    ends = (index.partition(f"{kind[1:]}{stream}-")[2] for kind in _BACKING)
    return any(
        end.replace(".", "").replace("-", "").isdecimal() and end.count("-") <= end.count(".") // 2 for end in ends
    )


def _renamed_member(index: str, renaming: Renaming) -> str:
    prefix = next((one for one in _BACKING if index.startswith(one)), "")
    return prefix + renaming.apply(index.removeprefix(prefix))


def _require_valid(names: Collection[str], *, dots: bool = False) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            problem, remedy = f"{count} indices would get the name {named(name)}", "keep the old name in the new one"
        elif not name or name.startswith(("_", "-", "+") if dots else ("_", "-", "+", ".")):
            problem, remedy = f"an index cannot have the name {named(name)}", "begin it with a letter or a digit"
        elif len(name.encode()) > _NAME_BYTES_MAX:
            problem, remedy = f"the name {named(name)} is too long", f"use up to {_NAME_BYTES_MAX} bytes"
        else:
            continue
        raise UsageError(problem, field="rename", value=name, remedy=remedy)


def _require_free(names: Sequence[str], taken: Mapping[str, NameKind]) -> None:
    if found := [name for name in dict.fromkeys(names) if name in taken]:
        more = f"; also taken: {some([*map(named, found[1:])])}" if found[1:] else ""
        raise RefusedError(
            f"a restore overwrites nothing, and {named(found[0])} is {taken[found[0]]}{more}",
            remedy="rename them, as to `restored-*`, or choose other indices",
        )
