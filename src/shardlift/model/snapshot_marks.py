"""What Shardlift's records say about snapshots, beyond what the engine reports."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from shardlift.model.abandoned_history import (
    AbandonedHistory,
    find_original_repository,
    find_unsafe_period_start,
    mark_unsafe_snapshots,
)
from shardlift.model.observation import Observation, ObservedNode
from shardlift.model.snapshot import ObservedRepository, ObservedSnapshot
from shardlift.model.snapshot_order import find_last_writer, sort_newest_first
from shardlift.model.upgrade_periods import UpgradePeriods, end_isolation, mark_required_versions, reconcile_periods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications


@dataclass(frozen=True)
class SnapshotMarks:
    """A cluster's rollbacks, verifications and upgrade periods, which can disqualify a snapshot.

    `locations`: the location of each repository. They are needed only with rollbacks or verification results.
    `periods`: the result of `reconcile_periods` for `nodes`.
    """

    abandoned: tuple[AbandonedHistory, ...] = ()
    verifications: Verifications = NO_VERIFICATIONS
    locations: Mapping[str, str] = field(default_factory=dict)
    periods: UpgradePeriods = ()
    nodes: Sequence[ObservedNode] = ()

    def with_observed_versions(self, observation: Observation, recorded: UpgradePeriods) -> SnapshotMarks:
        """Add the periods. A canary that holds shards, because another client has let it, is no longer isolated."""
        periods = reconcile_periods(recorded, observation.nodes)
        isolated = {period.new for period in periods if period.is_isolated}
        if any(node.version in isolated and observation.get_node_copies(node.name) for node in observation.nodes):
            periods = end_isolation(periods, None)
        return replace(self, periods=periods, nodes=observation.nodes)

    def holds_backups(self, repository: ObservedRepository) -> bool:
        """Return whether a repository's snapshots can count. Those of a read-only one may be another cluster's."""
        is_own = not repository.read_only or find_original_repository(self.abandoned, repository.name) is not None
        return is_own and not repository.is_source_only

    def mark_snapshots(self, snapshots: Iterable[ObservedSnapshot]) -> list[ObservedSnapshot]:
        """Return the snapshots with their marks, newest first. A rollback's mark depends on a repository's others."""
        by_repository = defaultdict[str, list[ObservedSnapshot]](list)
        for snapshot in snapshots:
            by_repository[snapshot.repository].append(snapshot)
        marked: list[ObservedSnapshot] = []
        for repository, listed in by_repository.items():
            location = self.locations.get(repository, "")
            original = find_original_repository(self.abandoned, repository) or repository
            marked += self.verifications.mark_snapshots(
                original, location, mark_unsafe_snapshots(self.abandoned, location, listed)
            )
        return sort_newest_first(mark_required_versions(marked, self.periods, self.nodes))

    def mark_repository(
        self, repository: ObservedRepository, snapshots: Sequence[ObservedSnapshot] | None
    ) -> ObservedRepository:
        """Return the repository with its marks, given its snapshots or None if they were not listed."""
        repository = replace(repository, location=self.locations.get(repository.name, ""))
        if repository.read_only:
            return repository
        return replace(
            repository,
            unsafe=find_unsafe_period_start(self.abandoned, repository.location, snapshots or ()) is not None,
            verification=self.verifications.find_result(repository.name, repository.location),
            writer=repository.writer if snapshots is None else find_last_writer(snapshots),
        )
