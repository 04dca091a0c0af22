"""A request that changes a cluster, and the state that shows that it has been applied.

These types are stored while a request is unanswered, so their field names must not change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from shardlift.model.reindexing import IndexBody
from shardlift.model.restore import NameKind


@dataclass(frozen=True, slots=True)
class SettingResult:
    """A cluster setting has this value, or is unset if the value is None."""

    layer: str
    key: str
    value: str | None


@dataclass(frozen=True, slots=True)
class VotingResult:
    """This node is excluded from voting. If it is None, no node is."""

    excluded: str | None


@dataclass(frozen=True, slots=True)
class SnapshotResult:
    """A repository lists this snapshot, or no longer does."""

    repository: str
    snapshot: str
    exists: bool


@dataclass(frozen=True, slots=True)
class RolloverResult:
    """This index has been rolled over."""

    rolled_over: str


@dataclass(frozen=True, slots=True)
class ClosingResult:
    """All of these indices are closed, or all are open."""

    indices: tuple[str, ...]
    closed: bool

    def matches(self, kinds: Mapping[str, NameKind]) -> bool:
        return all(kinds.get(index) is (NameKind.CLOSED if self.closed else NameKind.INDEX) for index in self.indices)


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """One of these indices is open. The engine has then restored all of them, or refuses to restore any."""

    restored: tuple[str, ...]

    def matches(self, kinds: Mapping[str, NameKind]) -> bool:
        return any(kinds.get(index) is NameKind.INDEX for index in self.restored)


@dataclass(frozen=True, slots=True)
class IndexResult:
    """An index exists with the given properties, or no longer exists.

    `settings`: a value of None means unset.
    `aliases`: whether the index has each alias.
    `meta`, `data_stream`: the mapping's `_meta` and the index's data stream, or None if they do not matter.
    """

    index: str
    exists: bool = True
    settings: Mapping[str, Any] = field(default_factory=dict)
    aliases: Mapping[str, bool] = field(default_factory=dict)
    meta: Mapping[str, Any] | None = None
    data_stream: str | None = None

    def matches(self, body: IndexBody | None) -> bool:
        if body is None or not self.exists:
            return body is None and not self.exists
        return (
            all(str(body.settings.get(key)) == str(value) for key, value in self.settings.items())
            and all((alias in body.aliases) is is_present for alias, is_present in self.aliases.items())
            and self.meta in (None, body.mappings.get("_meta"))
            and self.data_stream in (None, body.data_stream)
        )


ChangeResult = (
    SettingResult | VotingResult | SnapshotResult | RolloverResult | ClosingResult | RestoreResult | IndexResult
)


@dataclass(frozen=True, slots=True)
class ClusterChange:
    """A request that changes a cluster.

    `subject`: what it changes. Two changes of one subject must not overtake each other.
    `action`: completes "the request to", such as "close the index books".
    `result`: a state that the cluster does not have yet, and that the request causes. None if there is no such state.
    """

    subject: str
    action: str
    result: ChangeResult | None = None

    @classmethod
    def of_index(cls, index: str, action: str, result: ChangeResult | None = None) -> ClusterChange:
        return cls(format_index_subject(index), action, result)


def format_index_subject(index: str) -> str:
    return f"index {index}"


def format_snapshot_subject(snapshot: str) -> str:
    return f"snapshot {snapshot}"
