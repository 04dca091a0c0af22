"""Measurement of how much data a comparison used, and of what another run needs to use the rest."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from shardlift.comparison.index_selection import IndexCatalog, IndexSelection, describe_sandbox_limits, select_indices
from shardlift.messages.formatting import format_names
from shardlift.model import Observation, ObservedBackup
from shardlift.model.comparison import CopiedIndex, DataCoverage, sum_total_documents

_RECENT_FRACTION = 0.95  # no snapshot has every document of an index that receives writes
_UNCOUNTED = (
    "Shardlift could not count the cluster's documents, so it cannot confirm that a snapshot is complete. "
    "First grant the account the role from `shardlift docs compare#test-data`"
)


@dataclass(frozen=True, slots=True)
class ComparisonScope:
    """The indices that a comparison should cover, and the disk space for them. See `select_indices` for the fields."""

    observation: Observation
    catalog: IndexCatalog
    patterns: Sequence[str]
    queried: Collection[str]
    disk_bytes: int

    def select_indices(self) -> IndexSelection:
        return select_indices(self.observation, self.catalog, self.patterns, self.queried, self.disk_bytes)

    def measure_coverage(
        self, copied: Sequence[CopiedIndex], failures: Mapping[str, str], snapshot_problem: str
    ) -> DataCoverage:
        """Compare the copied indices with those in scope.

        `failures`: why each index failed to load, if a new snapshot would not help.
        `snapshot_problem`: why the sandbox could not use a new snapshot, or an empty string.
        """
        wanted = self.catalog.resolve_patterns(self.patterns)
        missing = wanted - {index.index for index in copied if not _needs_new_snapshot(index)}
        coverage = DataCoverage(
            documents=sum(index.documents for index in copied),
            total_documents=sum_total_documents(copied),
            indices=len(copied),
            total_indices=len(wanted),
            complete=False,
        )
        if not missing:
            is_counted = coverage.total_documents is not None
            return replace(coverage, complete=True) if is_counted else replace(coverage, obstacles=(_UNCOUNTED,))
        restorable = self._select_after_snapshot(self.patterns)
        needs_all = not self.patterns and restorable != wanted and self._select_after_snapshot(("*",)) == wanted
        restorable = wanted if needs_all else restorable
        obstacles = [snapshot_problem, *sorted({failures[name] for name in missing & failures.keys()})]
        if coverage.total_documents is None:  # otherwise, only the next run would report it
            obstacles.append(_UNCOUNTED)
        if restorable != wanted:
            obstacles.append(self._explain_unrestorable_indices(wanted))
        # Without a snapshot, more indices still get a sample each.
        has_unsampled = needs_all and bool(wanted - {index.index for index in copied} - failures.keys())
        needs_snapshot = not snapshot_problem and bool((missing & restorable) - failures.keys())
        return replace(
            coverage,
            obstacles=tuple(filter(None, obstacles)),
            needs_snapshot=needs_snapshot,
            needs_all_indices=has_unsampled or (needs_all and needs_snapshot),
        )

    def _select_after_snapshot(self, patterns: Sequence[str]) -> set[str]:
        """Return the indices that a comparison would restore if all of them were in a snapshot."""
        observation = replace(self.observation, backups=dict.fromkeys(self.catalog.shapes, ObservedBackup("", None)))
        return set(replace(self, observation=observation, patterns=patterns).select_indices().fully_restorable)

    def _explain_unrestorable_indices(self, wanted: set[str]) -> str:
        if unknown := wanted & {
            copy.index for copy in self.observation.shards if copy.primary and copy.size_bytes is None
        }:
            return f"the cluster did not report the size of {format_names(sorted(unknown))}"
        return (
            f"the sandbox holds at most {describe_sandbox_limits(self.disk_bytes)} on this host. "
            "Compare a few indices at a time with --indices, or choose a larger host with --on"
        )


def _needs_new_snapshot(index: CopiedIndex) -> bool:
    if index.total_documents is None:
        return not index.snapshot
    return index.documents < index.total_documents * (_RECENT_FRACTION if index.snapshot else 1)
