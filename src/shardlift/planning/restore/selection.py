"""Selection of the indices, data streams and feature states to restore from a snapshot."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.errors import UsageError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model.rebuilt_names import IndexNames
from shardlift.model.restore import NO_INDICES, RestoreOptions, SnapshotContents
from shardlift.model.values.names import format_name_suggestion
from shardlift.planning.restore.patterns import is_index_match

# Names that start with a dot belong to the engine and its plugins. Each cluster also fills the others automatically.
SYSTEM_PREFIXES = (".", "ilm-history-", "top_queries-")
BACKING_PREFIXES = (".ds-", ".fs-")  # the engines rename only the part after these prefixes
AUDIT_LOG = "security-auditlog-"  # every secured OpenSearch cluster creates one a day
SECURITY_FEATURE = "security"
ALL_FEATURES = "*"
SECURITY_PREFIXES = (".security", ".opendistro_security")
# ISM's jobs refer to the UUIDs of the original indices, and its policies would start before they can be suspended.
_ISM_PREFIXES = (".opendistro-ism-", ".opendistro-job-scheduler-lock")
_BACKING_MARKER = re.compile(r"(?<=[.-])[df]s-")
_DATE = re.compile(r"\d{4}\.\d\d\.\d\d")


@dataclass(frozen=True, slots=True)
class RestoreSelection:
    """The parts of a snapshot that a request selects.

    `names`: the selected indices and data streams.
    `streams`: the backing indices of each data stream in the snapshot.
    `left_out`: security indices, and system indices that only a general pattern matches.
    """

    names: tuple[str, ...]
    streams: Mapping[str, Sequence[str]]
    left_out: tuple[str, ...]


def select_snapshot_indices(
    contents: SnapshotContents, wanted: str, saved_streams: Mapping[str, Sequence[str]]
) -> RestoreSelection:
    """Resolve a comma-separated list of names and patterns against a snapshot's contents.

    A rebuilt index also matches by its original name, and the reverse. Raise UsageError if nothing is selected, unless
    `wanted` is `NO_INDICES`.
    """
    index_names = IndexNames(contents.indices)
    streams = _group_backing_indices(contents, saved_streams)
    backing = {index for members in streams.values() for index in members}
    known = [*(name for name in contents.indices if name not in backing), *streams]
    top_level, all_names = {*known}, {*known, *backing}
    matched = set[str]()
    explicit = set[str]()
    for pattern in wanted.split(","):
        if pattern.startswith("-"):
            matched -= _match_names(pattern[1:], matched, index_names)
            continue
        names_system = pattern.startswith(SYSTEM_PREFIXES) and not pattern.startswith(".*")
        matches = _match_names(pattern, all_names if names_system else top_level, index_names)
        if not matches and "*" not in pattern and pattern not in backing:
            raise UsageError(
                f"the snapshot has no index or data stream {quote_name(pattern)}",
                field="indices",
                value=wanted,
                remedy=(
                    f"{format_name_suggestion(pattern, known)}it contains "
                    f"{format_names([*map(quote_name, sorted(known))]) or 'none'}"
                ),
            )
        matched |= matches or {pattern} & backing
        explicit |= matches if names_system else set()
    matched -= {index for stream in matched & streams.keys() for index in streams[stream]}
    left_out = {
        name
        for name in matched
        if name.startswith(SECURITY_PREFIXES) or (name.startswith(SYSTEM_PREFIXES) and name not in explicit)
    }
    if matched == left_out and wanted != NO_INDICES:
        raise _make_empty_selection_error(wanted, sorted(left_out))
    return RestoreSelection(tuple(sorted(matched - left_out)), streams, tuple(sorted(left_out)))


def select_features(contents: SnapshotContents, options: RestoreOptions) -> set[str]:
    """Return the feature states to restore. Raise UsageError if the snapshot lacks any requested state."""
    if options.global_state and not contents.global_state:
        raise UsageError(
            "the snapshot was taken with include_global_state: false",
            field="global_state",
            value="true",
            remedy="choose a different snapshot, or restore without the global state",
        )
    available = {*contents.feature_states, *([SECURITY_FEATURE] if list_plain_security_indices(contents) else ())}
    for feature in options.feature_states:
        if feature not in {*available, ALL_FEATURES}:
            raise UsageError(
                f"the snapshot has no feature state {quote_name(feature)}",
                field="feature_states",
                value=feature,
                remedy=f"it contains {format_names(sorted(contents.feature_states))}"
                if contents.feature_states
                else "only Elasticsearch 7.12 and later have feature states; name the system indices instead",
            )
    implied = available - {SECURITY_FEATURE} if options.global_state else set()
    return available if ALL_FEATURES in options.feature_states else set(options.feature_states) or implied


def list_plain_security_indices(contents: SnapshotContents) -> list[str]:
    """Return the indices with users and roles, unless a feature state has them, as in Elasticsearch 7.12 and later."""
    if SECURITY_FEATURE in contents.feature_states:
        return []
    return [name for name in contents.indices if name.startswith(SECURITY_PREFIXES)]


def list_other_system_names(contents: SnapshotContents, streams: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the indices and data streams that start with a dot, and that no feature state contains."""
    in_features = {index for indices in contents.feature_states.values() for index in indices}
    excluded = in_features.union(*streams.values())
    names = [name for name in contents.indices if name not in excluded]
    names += (stream for stream, members in streams.items() if in_features.isdisjoint(members))
    return [name for name in names if name.startswith(".") and not name.startswith(SECURITY_PREFIXES + _ISM_PREFIXES)]


def _match_names(pattern: str, names: set[str], index_names: IndexNames) -> set[str]:
    """Return the names that match a pattern. A plain name needs only a lookup, because a request can list thousands."""
    if "*" not in pattern:
        return {pattern} & names or names.intersection(index_names.list_all(pattern))
    return {name for name in names if is_index_match(pattern, name)}


def _make_empty_selection_error(wanted: str, left_out: Collection[str]) -> UsageError:
    names = format_names([*map(quote_name, left_out)])
    if not left_out:
        problem = "nothing in the snapshot"
        remedy = "specify different indices, or choose a different snapshot"
    elif others := [name for name in left_out if not name.startswith(SECURITY_PREFIXES)]:
        problem = f"only system indices: {names}"
        remedy = f"Shardlift restores system indices only if you specify them by name, such as {quote_name(others[0])}"
    else:
        problem = f"only system indices with users and roles: {names}. Shardlift does not restore them as indices"
        remedy = f"restore the feature state {SECURITY_FEATURE}"
    return UsageError(f"{wanted} matches {problem}", field="indices", value=wanted, remedy=remedy)


def _group_backing_indices(
    contents: SnapshotContents, saved_streams: Mapping[str, Sequence[str]]
) -> dict[str, list[str]]:
    """Infer the backing indices of each data stream, because a snapshot does not record them."""
    saved: defaultdict[str, set[str]] = defaultdict(set)
    for stream, members in saved_streams.items():
        for index in members:
            saved[index].add(stream)
    streams: dict[str, list[str]] = {stream: [] for stream in contents.data_streams}
    for index in contents.indices:
        for stream in {*saved[index], *_derive_stream_names(index)}:
            if stream in streams:
                streams[stream].append(index)
    return streams


def _derive_stream_names(index: str) -> Iterator[str]:
    """Yield each possible data stream name for a backing index such as `.ds-NAME-2026.01.05-000001`.

    The date is optional, and the index name can have a prefix.
    """
    dated, _, generation = index.rpartition("-")
    undated, _, date = dated.rpartition("-")
    for marker in _BACKING_MARKER.finditer(dated) if generation.isdecimal() else ():
        yield dated[marker.end() :]
        if _DATE.fullmatch(date):
            yield undated[marker.end() :]
