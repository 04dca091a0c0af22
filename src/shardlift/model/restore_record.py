"""The record from which any process can complete a restore that another one has started.

It is stored, so its field names must not change.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from shardlift.model.observation import ObservedIndex
from shardlift.model.restore import RestoreReport
from shardlift.model.temporary_settings import TemporarySettings

HISTORY_UUID = "index.history.uuid"
"""A restore over an index keeps its UUID, and changes this setting. Elasticsearch before 7.9 does not have it."""
_IDENTITY_SETTINGS = ("index.uuid", HISTORY_UUID, "index.creation_date")


def get_index_identity(index: ObservedIndex) -> str:
    """Return a value that changes when the index is recreated or overwritten."""
    return " ".join(index.settings.get(key, "") for key in _IDENTITY_SETTINGS)


@dataclass(frozen=True, slots=True)
class GlobalStateCorrection:
    """What is needed to correct a restored global state. The restore replaces the evidence, so it is read before.

    `temporary`: the snapshot's record of a task's settings, if it has one.
    `originals`: the values of the settings that a task can change. `is_guess`: they are the target's own.
    `claims`: the claims that the target had.
    `own_repositories`: those that were known to be the target's own.
    `source_repository`: the target's name for the one that has the snapshot.
    """

    temporary: TemporarySettings
    originals: Mapping[str, str]
    is_guess: bool
    claims: Mapping[str, str]
    own_repositories: frozenset[str]
    source_repository: str


@dataclass(frozen=True, slots=True)
class ClusterRebuild:
    """A restore into a cluster without data of its own, which ends with a comparison with the original cluster.

    `is_new`: the target has never had an index of a user, so its built-in objects count as unedited.
    `skipped_features`: the snapshot's feature states that the target does not get.
    `has_ism_index`: the snapshot has the index in which ISM and SM store their policies.
    `outdated`: the digests of the built-in objects to overwrite, so that a later edit is recognized.
    """

    is_new: bool = False
    skipped_features: tuple[str, ...] = ()
    has_ism_index: bool = False
    outdated: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """A restore that Shardlift has not completed, or that a later process has completed without an operator watching.

    `indices`, `streams`, `detached`, `global_state`: as in the `RestorePlan`.
    `snapshot_ended_at`: by the engine's clock. None if the snapshot must be looked up by name.
    `everything`: it creates all missing objects, not only those that its indices need.
    `identities`: those of the existing indices, before the restore closed or overwrote them.
    `closed`: the indices that it may have closed, and has neither overwritten nor reopened.
    `sent`, `accepted`: the new names in the requests that the engine may have received, and has accepted.
    `report`: what it has done so far. `commands` lists the commands in that report.
    `error`: why the last attempt to complete it failed.
    `is_unconfirmed`: it was migrated, and the engine may never have received it. Only an operator completes it.
    `correction`: it is set from the request for the global state until that has been corrected.
    `has_global_state`: the engine has confirmed that request.
    `dropped_settings`: the values that the correction removes, although they may be the operator's.
    """

    id: str
    snapshot: str
    indices: Mapping[str, str]
    streams: Mapping[str, str] = field(default_factory=dict)
    detached: Mapping[str, str] = field(default_factory=dict)
    global_state: bool = False
    snapshot_uuid: str = ""
    snapshot_ended_at: datetime | None = None
    may_be_foreign: bool = True
    everything: bool = False
    safety_snapshot: str | None = None
    identities: Mapping[str, str] = field(default_factory=dict)
    closed: frozenset[str] = frozenset()
    sent: frozenset[str] = frozenset()
    accepted: frozenset[str] = frozenset()
    report: RestoreReport = field(default_factory=RestoreReport)
    commands: tuple[str, ...] = ()
    error: str = ""
    completed_at: datetime | None = None
    is_unconfirmed: bool = False
    correction: GlobalStateCorrection | None = None
    has_global_state: bool = False
    dropped_settings: Mapping[str, str] = field(default_factory=dict)
    rebuild: ClusterRebuild | None = None

    def list_left_closed(self, existing: Collection[ObservedIndex]) -> list[str]:
        """Return the indices that the restore has closed, and that nothing has opened or replaced since."""
        return sorted(
            index.name
            for index in existing
            if index.closed and index.name in self.closed and not self._is_replaced(index)
        )

    def has_restored(self, index: ObservedIndex, recovered: Collection[str]) -> bool:
        """Return whether an existing index is the result of this restore.

        `recovered` has the indices that the engine still reports as restored from the snapshot.
        """
        ended_at = self.snapshot_ended_at
        if ended_at is not None and (index.created_at_s or 0) > ended_at.timestamp():
            return False  # a restored index has the creation date of its original
        if index.name in self.accepted:
            return True
        return index.name in self.sent and (self._is_replaced(index) or (not index.closed and index.name in recovered))

    def _is_replaced(self, index: ObservedIndex) -> bool:
        return get_index_identity(index) != self.identities.get(index.name)
