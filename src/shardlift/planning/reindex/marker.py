"""The state of an index rebuild, which is stored in the new index's mapping (`_meta.shardlift`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from shardlift.model import IndexBody

_GUARDED_NAME_BYTES_MAX = 240  # an alias name has at most 255 bytes


@dataclass(frozen=True, slots=True)
class RebuildOwner:
    """An installation of Shardlift, identified by its record of the cluster and its state directory."""

    record: str
    state_dir: str


@dataclass(frozen=True, slots=True)
class RebuildMarker:
    """What a new index records about its rebuild. The field names are stored, and must not change.

    `rebuilds`, `uuid`: the name and UUID of the old index.
    `blocked`: whether the old index already had a write block.
    `unfiltered`: false if an earlier release started the copy without checking the account's security filters.
    `record`, `state_dir`: the cluster record and the state directory that own the rebuild, as in their claim.
    `max_seq_nos`: the `max_seq_no` of each old primary, read after the write block and before the copy began.
    `swapping`: whether a request that swaps the indices may have been sent, and was not refused. It is None if an
    earlier release created the index, because those did not record it.
    """

    rebuilds: str | None = None
    uuid: str | None = None
    blocked: bool = False
    unfiltered: bool = False
    record: str | None = None
    state_dir: str | None = None
    max_seq_nos: list[int] | None = None
    swapping: bool | None = None

    def is_foreign(self, owner: RebuildOwner) -> bool:
        """Return whether a different installation owns the rebuild. Workers that share a database share the record."""
        return self.record not in {None, owner.record} and self.state_dir != owner.state_dir

    def assign(self, owner: RebuildOwner) -> RebuildMarker:
        return replace(self, record=owner.record, state_dir=owner.state_dir)


def get_rebuild_marker(new: IndexBody) -> RebuildMarker:
    """Return the marker of an index. It has only defaults if Shardlift did not create the index."""
    stored = new.mappings.get("_meta", {}).get("shardlift", {})
    fields: Mapping[str, Any] = stored if isinstance(stored, Mapping) else {}
    return RebuildMarker(**{name: fields[name] for name in RebuildMarker.__slots__ if name in fields})


def add_rebuild_marker(mappings: Mapping[str, Any], marker: RebuildMarker) -> dict[str, Any]:
    """Return the mappings with this marker, in place of an earlier one."""
    fields = {name: value for name in RebuildMarker.__slots__ if (value := getattr(marker, name)) is not None}
    return {**mappings, "_meta": {**mappings.get("_meta", {}), "shardlift": fields}}


def is_replacement_for(new: IndexBody, old: IndexBody) -> bool:
    """Return whether Shardlift created the new index to replace the old one, matching both name and UUID."""
    marker = get_rebuild_marker(new)
    return (marker.rebuilds, marker.uuid) == (old.name, old.settings.get("index.uuid"))


def has_replaced(new: IndexBody | None, old: IndexBody | None) -> bool:
    """Return whether the indices have been swapped. A backing index still exists after it has left its data stream."""
    return new is not None and (old is None or (new.data_stream is not None and old.data_stream is None))


def make_guard_alias(new: str, *, unblocks: bool) -> str:
    """Return the name of the alias that an undo adds.

    The marker is deleted with the new index, so the name records whether the write block must still be removed.
    """
    stem = new.encode()[:_GUARDED_NAME_BYTES_MAX].decode(errors="ignore")
    return f"{stem}-{'unblock' if unblocks else 'undone'}"
