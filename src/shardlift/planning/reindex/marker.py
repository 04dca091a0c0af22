"""The state of an index rebuild, which is stored in the new index's mapping (`_meta.shardlift`).

The marker is removed as the last step. Earlier releases left it there.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from shardlift.model import IndexBody
from shardlift.model.ism import IsmResumption
from shardlift.model.reindexing import IsmHandover, PolicyHandover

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
    `blocked`: whether the old index already had a write block. This matters only if an earlier release has added the
    block, because those did not record it in the old index.
    `unfiltered`: false if an earlier release started the copy without checking the account's security filters.
    `record`, `state_dir`: the cluster record and the state directory that own the rebuild, as in their claim.
    `max_seq_nos`: the `max_seq_no` of each old primary, read after the write block and before the copy began.
    `swapping`: whether a request that swaps the indices may have been sent, and was not refused. It is None if an
    earlier release created the index, because those did not record it.
    `digest`: identifies the old index's definition. It is None if an earlier release created the index. Such a copy
    lacks the document versions, and a template may have changed it.
    `policy`, `ism`: the fields of a `PolicyHandover` and of an `IsmHandover`.
    """

    rebuilds: str | None = None
    uuid: str | None = None
    blocked: bool = False
    unfiltered: bool = False
    record: str | None = None
    state_dir: str | None = None
    max_seq_nos: list[int] | None = None
    swapping: bool | None = None
    digest: str | None = None
    policy: Mapping[str, Any] | None = None
    ism: Mapping[str, Any] | None = None

    @property
    def is_from_earlier_release(self) -> bool:
        return self.digest is None

    @property
    def handover(self) -> PolicyHandover:
        return PolicyHandover(**(self.policy or {}))

    @property
    def ism_handover(self) -> IsmHandover | None:
        if self.ism is None:
            return None
        resumption = self.ism.get("resumption")
        return IsmHandover(
            self.ism["exemptions"], resumption and IsmResumption(**resumption), self.ism.get("deletion_ms")
        )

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


def remove_rebuild_marker(mappings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the mappings without a marker. `_meta` itself stays, because the engines cannot remove it."""
    return {**mappings, "_meta": {key: value for key, value in mappings.get("_meta", {}).items() if key != "shardlift"}}


def is_replacement_for(new: IndexBody, old: IndexBody) -> bool:
    """Return whether Shardlift created the new index to replace the old one, matching both name and UUID."""
    marker = get_rebuild_marker(new)
    return (marker.rebuilds, marker.uuid) == (old.name, old.settings.get("index.uuid"))


def is_original_gone(new: IndexBody, old: IndexBody | None) -> bool:
    """Return whether the new index is an unfinished copy of an index that no longer exists.

    `old` is the index that now has the original's name. A client's write may have created it since.
    """
    marker = get_rebuild_marker(new)
    return marker.rebuilds is not None and (old is None or (old.name == marker.rebuilds and old.uuid != marker.uuid))


def has_replaced(new: IndexBody | None, old: IndexBody | None) -> bool:
    """Return whether the indices have been swapped. A backing index still exists after it has left its data stream.

    A missing original proves nothing, because a policy may have deleted it. Only a swap gives the copy an alias.
    """
    if new is None or get_rebuild_marker(new).swapping is False:
        return False
    if new.data_stream is not None:
        return old is None or old.data_stream is None
    return is_original_gone(new, old) and bool(new.aliases.keys() - list_guard_aliases(new.name))


def list_guard_aliases(new: str) -> set[str]:
    return {make_guard_alias(new, unblocks=unblocks) for unblocks in (True, False)}


def make_guard_alias(new: str, *, unblocks: bool) -> str:
    """Return the name of the alias that an undo adds.

    The marker is deleted with the new index, so the name records whether an earlier release's write block must still be
    removed.
    """
    stem = new.encode()[:_GUARDED_NAME_BYTES_MAX].decode(errors="ignore")
    return f"{stem}-{'unblock' if unblocks else 'undone'}"
