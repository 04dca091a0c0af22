"""Parsing of the data path evidence collected by `hosts/agent/shell/evidence.sh`."""

import re
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

from shardlift.diagnosis.byte_reader import ChecksumError, FormatError
from shardlift.diagnosis.evidence import RESTORING_DIR, DataPath, NodeEvidence
from shardlift.diagnosis.metadata_files import parse_commit, parse_index_state, parse_node_state
from shardlift.hosts.agent.node import AgentResponse, parse_decimal
from shardlift.messages.formatting import pluralize
from shardlift.model import EngineKind, ObservedIndex, Version
from shardlift.releases.data_entries import DATA_ENTRIES
from shardlift.releases.engine_release import EngineRelease

_PAGES_MAX = 200  # of 3 MB each
_COMMIT = re.compile(r"(?:nodes(?:\.restoring)?/0/)?_state/segments_([0-9a-z]{1,13})")
_NODE_STATE = re.compile(r"(?:nodes(?:\.restoring)?/0/)?_state/node-([0-9]{1,19})\.st")
_LAST_RELEASE_6 = EngineRelease(EngineKind.ELASTICSEARCH, Version(6, 8, 23))

FetchIndexPage = Callable[[str], Awaitable[AgentResponse]]


async def add_data_evidence[Evidence: NodeEvidence](
    node: Evidence, paths: Sequence[str], response: AgentResponse, fetch_page: FetchIndexPage
) -> Evidence:
    """Return a copy of the node's evidence with its data paths and indices added.

    `fetch_page` fetches one page of index metadata, given the number of indices to skip.
    """
    indices, gap = await _fetch_indices(fetch_page)
    data_paths = tuple(_parse_data_path(path, str(number), response, indices) for number, path in enumerate(paths))
    if any(path.written_by for path in data_paths):
        data_paths = tuple(map(_require_node_metadata, data_paths))
    gaps = [path.problem for path in data_paths if path.problem]
    if not gaps and not any(path.written_by for path in data_paths):
        gaps.append(f"there is no node data in {', '.join(paths)}")
    return replace(
        node,
        data_paths=data_paths,
        indices=indices,
        has_all_indices=not gap and not gaps,
        gaps=(*node.gaps, *gaps, *([gap] if gap else [])),
    )


def decode_content(encoded: str) -> bytes:
    """Decode a Base64 value from the host. Return an empty value if it is invalid."""
    try:
        return b64decode(encoded)
    except ValueError:
        return b""


def decode_text(encoded: str) -> str:
    return decode_content(encoded).decode(errors="replace")


async def _fetch_indices(fetch_page: FetchIndexPage) -> tuple[tuple[ObservedIndex, ...], str]:
    """Fetch the metadata of the node's indices.

    Return the indices and a message that explains any omissions. The message is empty if the list is complete.
    """
    indices = []
    unreadable = 0
    skip = "0"
    for _ in range(_PAGES_MAX):
        page = await fetch_page(skip)
        for encoded in page.get_values("index"):
            try:
                index = parse_index_state(decode_content(encoded))
            except FormatError:
                unreadable += 1
            else:
                indices.append(index)
        if not (skip := page.get_value("next")):
            break
    # Each data path has a copy of an index's metadata.
    unique = {(index.name, index.settings.get("index.uuid", "")): index for index in indices}
    ordered = tuple(unique[key] for key in sorted(unique))
    if skip:
        return ordered, f"only the first {skip} indices were read"
    return ordered, f"the metadata of {pluralize(unreadable, 'index', 'indices')} is unreadable" if unreadable else ""


def _parse_data_path(path: str, number: str, response: AgentResponse, indices: Sequence[ObservedIndex]) -> DataPath:
    def get_rows(name: str, length: int) -> list[list[str]]:
        return [row[1:] for row in response.get_rows(name) if row[:1] == [number] and len(row) == length + 1]

    sizes = {name: size for name, size in get_rows("entry", 2) if name in {*DATA_ENTRIES, RESTORING_DIR}}
    data_path = DataPath(
        path,
        entries=tuple(sizes),
        size_kib=sum(map(int, sizes.values())) if all(size.isdecimal() for size in sizes.values()) else None,
        written_at_s=max((parse_decimal(time_s) or 0 for (time_s,) in get_rows("written_at_s", 1)), default=None),
        has_shards=bool(get_rows("has_shards", 0)),
        is_locked=bool(get_rows("locked", 0)),
        foreign_owners=frozenset(owner for (owner,) in get_rows("denied", 1)),
    )
    if data_path.foreign_owners:
        return replace(data_path, problem=f"the engine's user cannot access all of {path}")
    if not get_rows("readable", 0):
        return replace(data_path, problem=f"{path} does not exist, or the engine's user cannot reach it")
    if unexpected := {decode_text(name) for (name,) in get_rows("unexpected", 1)} - sizes.keys():
        return replace(data_path, problem=f"{path} has more node data in {min(unexpected)}")
    if data_path.size_kib is None:
        return replace(data_path, problem=f"the size of {path} is unknown")
    files = {decode_text(name): decode_content(content) for name, content in get_rows("metadata", 2)}
    try:
        return _add_node_metadata(data_path, files, indices)
    except FormatError as error:
        problem = f"the node metadata in {path} is unusable: {error}"
        return replace(data_path, problem=problem, is_corrupt=isinstance(error, ChecksumError))


def _require_node_metadata(path: DataPath) -> DataPath:
    if path.written_by or path.problem:
        return path
    return replace(path, problem=f"{path.path} is empty, unlike the other data paths. Check that its disk is mounted")


def _add_node_metadata(data_path: DataPath, files: Mapping[str, bytes], indices: Sequence[ObservedIndex]) -> DataPath:
    """Return a copy of the data path with the release that last wrote its data.

    Raises FormatError if the metadata cannot be read. There is no fallback to an older Lucene commit, because it could
    report an outdated release.
    """
    if len(directories := {name.rpartition("/")[0] for name in files}) > 1:
        raise FormatError(f"it exists in both {' and '.join(sorted(directories))}")
    commit = _find_latest_generation_file(files, _COMMIT, base=36)
    state = _find_latest_generation_file(files, _NODE_STATE, base=10)
    if commit is not None:
        metadata = parse_commit(files[commit])
        return replace(
            data_path, written_by=metadata.written_by, oldest_index=metadata.oldest_index, metadata_file=commit
        )
    if state is None:
        return data_path
    if written_by := parse_node_state(files[state]).written_by:
        return replace(data_path, written_by=written_by, metadata_file=state)
    # Elasticsearch 7 writes a manifest. Without one, an index that 6 has created proves the major version.
    majors = {index.created_on.major for index in indices if index.created_on}
    if any("/manifest-" in name for name in files) or max(majors, default=0) != _LAST_RELEASE_6.version.major:
        raise FormatError("it has no node version")
    return replace(data_path, written_by=_LAST_RELEASE_6, is_upper_bound=True, metadata_file=state)


def _find_latest_generation_file(files: Mapping[str, bytes], pattern: re.Pattern[str], *, base: int) -> str | None:
    generations = {int(match[1], base): name for name in files if (match := pattern.fullmatch(name))}
    return generations[max(generations)] if generations else None
