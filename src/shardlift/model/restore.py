"""Data types for snapshot restores: contents, options, conflicts and progress."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from shardlift.messages.remedy import join_remedies

NO_INDICES = "-*"  # selects only the missing templates, pipelines, scripts, policies and aliases

# Kinds of `MissingDependency`.
UNCHECKED = "dependency_check"
NOT_SUSPENDED = "lifecycle_suspension"
DETACHED = "backing_index"
UNSAFE_POLICY = "policy_repository"
SETTING = "setting"
FEATURE_STATE = "feature_state"

IndexSettings = Mapping[str, str]
"""Flat `index.*` settings."""


@dataclass(frozen=True, slots=True)
class SnapshotContents:
    """The contents of a finished snapshot.

    `indices`: includes the backing indices of data streams.
    `incomplete`: the indices with missing shards.
    `sizes`: the primary size of each index in bytes, or None if the engine did not report it in time.
    `failures`: why shards are missing.
    `feature_states`: the system indices of each Elasticsearch feature.
    `temporary_settings`: the record that `model.temporary_settings` decodes, if the snapshot has one.
    """

    indices: tuple[str, ...]
    data_streams: tuple[str, ...] = ()
    incomplete: frozenset[str] = frozenset()
    sizes: Mapping[str, int] | None = None
    failures: tuple[str, ...] = ()
    global_state: bool = True
    feature_states: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    temporary_settings: str = ""


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """Options that let a restore overwrite existing data.

    `replace` allows replacing existing indices. `confirm` is the name of the target cluster.
    """

    replace: bool = False
    global_state: bool = False
    feature_states: tuple[str, ...] = ()
    confirm: str = ""


class NameKind(StrEnum):
    """The kinds of resources that share a cluster's index namespace."""

    INDEX = "an index"
    CLOSED = "a closed index"
    ALIAS = "an alias"
    DATA_STREAM = "a data stream"


@dataclass(frozen=True, slots=True)
class RestoreSpec:
    """The parameters of a restore request to the engine.

    `names`: the exact names of indices and data streams in the snapshot.
    `pattern`, `replacement`: the arguments of Java's `replaceAll`, or empty to keep the names.
    `feature_states`: None for the engine's default, which restores all of them with the global state.
    `ignored_settings`: the index settings that all of these indices lose.
    `is_exempt_from_ism`: no `ism_template` applies to them. The target must have the plugin.
    """

    repository: str
    snapshot: str
    names: tuple[str, ...]
    aliases: bool = False
    pattern: str = ""
    replacement: str = ""
    global_state: bool = False
    feature_states: tuple[str, ...] | None = None
    ignored_settings: tuple[str, ...] = ()
    is_exempt_from_ism: bool = False


@dataclass(frozen=True, slots=True)
class ObjectName:
    """A reference to a cluster object. `kind` is an `ObjectKind` or `alias`."""

    kind: str
    name: str


@dataclass(frozen=True, slots=True)
class MissingDependency:
    """A dependency that the application may need but that could not be restored."""

    kind: str
    name: str
    reason: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Suspension:
    """A lifecycle policy that was suspended, because it could delete a restored index within a day.

    `resume`: the requests that resume it.
    `conditions`: those of the policy on which the deletion depends, and which Shardlift cannot evaluate.
    `is_write_index`: the policy no longer rolls the index's alias or data stream over.
    """

    index: str
    policy: str
    resume: str
    conditions: tuple[str, ...] = ()
    is_write_index: bool = False


@dataclass(frozen=True, slots=True)
class UnmanagedIndex:
    """A restored index that cannot continue its ISM policy, and has none. For `is_write_index`, see `Suspension`."""

    index: str
    policy: str
    reason: str
    is_write_index: bool = False


@dataclass(frozen=True, slots=True)
class DroppedFilter:
    """An allocation filter that a restored index has lost, because no node meets it."""

    index: str
    setting: str
    value: str


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """A report on the cluster objects, dependencies and warnings of a snapshot restore.

    It does not cover the restored indices themselves. `not_needed` lists the saved objects that a partial restore
    skipped. `overwritten` lists the built-in objects that have the original cluster's definition again. `differences`
    lists what differs from that cluster by the operator's choice, or for safety. `is_compared`: that list is complete.
    """

    created: tuple[ObjectName, ...] = ()
    missing: tuple[MissingDependency, ...] = ()
    not_needed: tuple[ObjectName, ...] = ()
    suspended: tuple[Suspension, ...] = ()
    warnings: tuple[str, ...] = ()
    dropped_filters: tuple[DroppedFilter, ...] = ()
    unmanaged: tuple[UnmanagedIndex, ...] = ()
    overwritten: tuple[ObjectName, ...] = ()
    differences: tuple[MissingDependency, ...] = ()
    is_compared: bool = False

    @property
    def commands(self) -> tuple[str, ...]:
        """The commands and requests in the report's remedies and warnings."""
        texts = (
            *(dependency.remedy for dependency in (*self.missing, *self.differences)),
            *(suspension.resume for suspension in self.suspended),
            *self.warnings,
        )
        return join_remedies(" ", texts).commands

    def find_unchecked(self) -> MissingDependency | None:
        """Return the entry that says that the cluster's objects could not be read, if there is one."""
        return next((entry for entry in self.missing if entry.kind == UNCHECKED), None)

    def add_earlier_changes(self, earlier: RestoreReport) -> RestoreReport:
        """Add what an earlier run has created and suspended, unless this report has a newer result for the index."""
        known = {entry.index for entry in self.suspended} | {entry.index for entry in self.unmanaged}
        known |= {entry.name for entry in self.missing if entry.kind == NOT_SUSPENDED}
        return replace(
            self,
            created=tuple(dict.fromkeys((*earlier.created, *self.created))),
            overwritten=tuple(dict.fromkeys((*earlier.overwritten, *self.overwritten))),
            suspended=(*(entry for entry in earlier.suspended if entry.index not in known), *self.suspended),
            unmanaged=(*(entry for entry in earlier.unmanaged if entry.index not in known), *self.unmanaged),
        )


@dataclass(frozen=True, slots=True)
class IndexRestore:
    """The restore progress of one index.

    `left`: the number of primaries that have not started.
    `failed`: the number of primaries that failed permanently.
    `problem`: the engine's failure message, if any.
    `started_at_ms`: 0 until the first shard starts recovering.
    `node_id`: the node where the restore failed.
    `cause`: Shardlift's explanation of the failure, if it has one.
    """

    index: str
    snapshot: str
    shards: int
    left: int = 0
    failed: int = 0
    done_bytes: int = 0
    started_at_ms: int = 0
    problem: str = ""
    node_id: str = ""
    cause: str = ""

    @property
    def is_running(self) -> bool:
        return self.left > self.failed


@dataclass(frozen=True, slots=True)
class ObservedRestores:
    """The restored indices of a cluster, and the names of all its indices.

    An index disappears from `restored` once its primaries have relocated or restarted.
    """

    restored: tuple[IndexRestore, ...] = ()
    indices: tuple[str, ...] = ()
