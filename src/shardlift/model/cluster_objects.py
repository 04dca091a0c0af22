"""Cluster objects that applications depend on: templates, pipelines, stored scripts, lifecycle policies and aliases."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from shardlift.model.analysis_files import list_analysis_files
from shardlift.model.cluster_origin import ClusterOrigin
from shardlift.model.cluster_settings import ClusterSettings
from shardlift.model.ism import IsmPosition, IsmState

Body = Mapping[str, Any]

ILM_POLICY = "index.lifecycle.name"
INDEXING_COMPLETE = "index.lifecycle.indexing_complete"
ORIGINATION_DATE = "index.lifecycle.origination_date"
ROLLOVER_ALIAS = "index.lifecycle.rollover_alias"
FUTURE_DATE = "253402214400000"
"""An origination date at which nothing is ever due: the last day of the year 9999."""
# Entries of `ClusterObjects.unreadable`.
ISM_OBJECTS = "ISM policies"
HIDDEN_ISM_OBJECTS = "complete ISM state"
SM_OBJECTS = "snapshot management policies"


class ObjectKind(StrEnum):
    """The kinds of cluster objects, in creation order. An object can only refer to its own kind or earlier ones."""

    STORED_SCRIPT = "stored_script"
    INGEST_PIPELINE = "ingest_pipeline"
    SEARCH_PIPELINE = "search_pipeline"
    SLM_POLICY = "slm_policy"
    ILM_POLICY = "ilm_policy"
    ISM_POLICY = "ism_policy"
    COMPONENT_TEMPLATE = "component_template"
    INDEX_TEMPLATE = "index_template"
    LEGACY_TEMPLATE = "legacy_template"
    SM_POLICY = "sm_policy"

    @property
    def path(self) -> str:
        """The REST path, with `{}` for the name."""
        return f"{_PATHS[self]}/{{}}"


_PATHS = {
    ObjectKind.STORED_SCRIPT: "_scripts",
    ObjectKind.INGEST_PIPELINE: "_ingest/pipeline",
    ObjectKind.SEARCH_PIPELINE: "_search/pipeline",
    ObjectKind.ILM_POLICY: "_ilm/policy",
    ObjectKind.ISM_POLICY: "_plugins/_ism/policies",
    ObjectKind.COMPONENT_TEMPLATE: "_component_template",
    ObjectKind.INDEX_TEMPLATE: "_index_template",
    ObjectKind.LEGACY_TEMPLATE: "_template",
    ObjectKind.SLM_POLICY: "_slm/policy",
    ObjectKind.SM_POLICY: "_plugins/_sm/policies",
}
LIFECYCLE_POLICIES = (ObjectKind.ILM_POLICY, ObjectKind.ISM_POLICY)
SNAPSHOT_POLICIES = (ObjectKind.SLM_POLICY, ObjectKind.SM_POLICY)


def format_object_kind(kind: str) -> str:
    """Format an object kind for display, such as "ILM policy" for `ilm_policy`."""
    return " ".join(word.upper() if word in {"ilm", "ism", "slm", "sm"} else word for word in kind.split("_"))


@dataclass(frozen=True, slots=True)
class PolicyStep:
    """The position of an index in its ILM policy. `start_ms` is the date that ILM has recorded for the index's age."""

    phase: str
    action: str
    name: str
    start_ms: int | None = None

    @property
    def has_failed(self) -> bool:
        return self.name == "ERROR"

    @property
    def is_at_end_of_phase(self) -> bool:
        return self.action == "complete"


@dataclass(frozen=True, slots=True)
class IndexLinks:
    """An index's references to cluster objects and files, and its lifecycle dates.

    `settings`: the flat index settings that hold the references, and the dates from which lifecycle policies measure
    the index's age.
    `rolled_over_ms`: the rollover time, or None if the index has not rolled over. It is always None on Elasticsearch
    6.8.
    `rolled_over_aliases`: the aliases and data streams whose write index it was until a rollover.
    `policy_step`: None if ILM has not started on the index, or if the engine does not report it.
    `routing_shards`: the number by which the engine divides a routing value's hash, or None if it does not report it.
    """

    settings: Mapping[str, str] = field(default_factory=dict)
    rolled_over_ms: int | None = None
    rolled_over_aliases: tuple[str, ...] = ()
    policy_step: PolicyStep | None = None
    routing_shards: int | None = None


@dataclass(frozen=True, slots=True)
class ClusterObjects:
    """A cluster's objects at a point in time.

    Instances are saved with snapshots. Any new field needs a default, so that older saved instances can still be
    loaded.

    `definitions`: the request body that creates each object.
    `aliases`: alias definitions by index or data stream. A definition is None if only the name is readable.
    `data_streams`: the backing indices of each data stream, with the write index last.
    `ism_positions`: the position of each index that Index State Management (ISM) manages.
    `ism_unmanaged`: the indices that are known to have no ISM policy. For any other index without a position, that is
    unknown.
    `stream_retentions`: the retention of each data stream with a lifecycle of its own. None is the cluster's default.
    `unreadable`: the items that could not be read, usually because of a missing permission.
    `read_errors`: the error for each of these items, unless a missing permission was the cause.
    `placements`: the settings that decide where each index can start. They are read only for a snapshot.
    `index_files`: the files that the analyzers of each index read. A saved instance has these instead of `indices`.
    `origin`: what a new cluster needs before it can restore the snapshot. It is read only for a snapshot.
    `settings`: the cluster settings without a task's changes, or None if unknown. They are read only for a snapshot.
    """

    definitions: Mapping[ObjectKind, Mapping[str, Body]] = field(default_factory=dict)
    aliases: Mapping[str, Mapping[str, Body | None]] = field(default_factory=dict)
    data_streams: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    ism_positions: Mapping[str, IsmPosition] = field(default_factory=dict)
    ism_unmanaged: tuple[str, ...] = ()
    stream_retentions: Mapping[str, str | None] = field(default_factory=dict)
    indices: Mapping[str, IndexLinks] = field(default_factory=dict)
    unreadable: tuple[str, ...] = ()
    read_errors: Mapping[str, str] = field(default_factory=dict)
    is_ilm_stopped: bool = False
    placements: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    index_files: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    origin: ClusterOrigin | None = None
    settings: ClusterSettings | None = None

    @property
    def ism(self) -> IsmState:
        return IsmState(self.get_definitions(ObjectKind.ISM_POLICY), self.ism_positions, frozenset(self.ism_unmanaged))

    def add_ism_state(self, ism: IsmState) -> ClusterObjects:
        is_incomplete = ism.may_lack_policies or bool(ism.hidden_user_indices)
        return replace(
            self,
            definitions={**self.definitions, ObjectKind.ISM_POLICY: ism.policies} if ism.policies else self.definitions,
            ism_positions=ism.positions,
            ism_unmanaged=tuple(sorted(ism.unmanaged)),
            unreadable=(HIDDEN_ISM_OBJECTS, *self.unreadable) if is_incomplete else self.unreadable,
        )

    def condense(self) -> ClusterObjects:
        """Return the part that is saved with a snapshot, which has the indices' settings itself."""
        files = {name: tuple(list_analysis_files(links.settings)) for name, links in self.indices.items()}
        return replace(self, indices={}, index_files={name: own for name, own in files.items() if own})

    def omit(self, keys: Collection[tuple[ObjectKind, str]]) -> ClusterObjects:
        kept = {
            kind: {name: body for name, body in bodies.items() if (kind, name) not in keys}
            for kind, bodies in self.definitions.items()
        }
        return replace(self, definitions=kept)

    def get_definitions(self, kind: ObjectKind) -> Mapping[str, Body]:
        return self.definitions.get(kind, {})

    def get_ilm_policy(self, name: str) -> Body:
        """Return the part of a policy that has its phases. It is empty if there is no such policy."""
        policy: Body = self.get_definitions(ObjectKind.ILM_POLICY).get(name, {}).get("policy", {})
        return policy

    def group_by_alias(self) -> dict[str, dict[str, Body | None]]:
        """Return the alias definitions, keyed by alias name and then by index or data stream."""
        members: dict[str, dict[str, Body | None]] = {}
        for owner, aliases in self.aliases.items():
            for alias, definition in aliases.items():
                members.setdefault(alias, {})[owner] = definition
        return members

    def find_write_indices(self) -> dict[str, str]:
        """Return the write index of each data stream and alias that has one."""
        return {stream: members[-1] for stream, members in self.data_streams.items() if members} | {
            alias: index
            for alias, members in self.group_by_alias().items()
            for index, definition in members.items()
            if (definition or {}).get("is_write_index", len(members) == 1)
        }
