"""Recorded results of repository verifications, and the snapshots that they discount.

The engines report `SUCCESS` for a snapshot even if each node wrote its shards to a directory of its own. Their
verification detects that, but it writes test files, so a check can only use the recorded result.

A repair does not complete the snapshots that were taken while the repository was broken, and nobody knows when it
broke. So every snapshot since the last successful verification stays suspect. Snapshots are identified by UUID, because
Shardlift's clock and the cluster's clock can differ.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from shardlift.model.abandoned_history import DIRECTORY_PREFIX
from shardlift.model.snapshot import SnapshotSeen, VerificationResult, VerificationStatus
from shardlift.text.readable import some


@dataclass(frozen=True, slots=True)
class Verifications:
    """All results of one cluster. `results`: the latest for each repository name.

    `verified`: for each repository name, the snapshots that its last successful verification covered. `suspect`: the
    snapshots that may have been taken while their repository was broken.
    """

    results: Mapping[str, VerificationResult] = field(default_factory=dict)
    verified: Mapping[str, frozenset[str]] = field(default_factory=dict)
    suspect: frozenset[str] = frozenset()

    def find_result(self, repository: str, location: str) -> VerificationResult | None:
        """Return the latest result, unless the repository now points elsewhere. A rotation stays on its storage."""
        result = self.results.get(repository)
        if result and (location == result.location or location.startswith(f"{result.location}/{DIRECTORY_PREFIX}")):
            return result
        return None

    def add_result(
        self, repository: str, result: VerificationResult, snapshots: Iterable[SnapshotSeen]
    ) -> Verifications:
        """Return the records after a verification. `snapshots`: all that the repository had when it started."""
        previous = self.find_result(repository, result.location)
        failed_before = previous.failure if previous else ""
        if result.skipped:  # only a successful verification clears a failure
            return replace(self, results={**self.results, repository: replace(result, failure=failed_before)})
        present, verified = frozenset(map(_identify, snapshots)), self.verified.get(repository, frozenset())
        suspect = self.suspect | (present - verified) if result.failure or failed_before else self.suspect
        return Verifications(
            {**self.results, repository: result},
            {**self.verified, repository: verified if result.failure else present - suspect},
            suspect,
        )

    def add_snapshot(self, repository: str, snapshot: SnapshotSeen) -> Verifications:
        """Return the records with a snapshot that started immediately after the repository's latest verification."""
        result, new = self.results[repository], frozenset({_identify(snapshot)})
        if result.failure:
            return replace(self, suspect=self.suspect | new)
        if result.skipped:
            return self
        return replace(self, verified={**self.verified, repository: new.union(self.verified.get(repository, ()))})

    def is_suspect(self, snapshot: SnapshotSeen) -> bool:
        return _identify(snapshot) in self.suspect

    def mark(self, repository: str, location: str, snapshots: Iterable[SnapshotSeen]) -> list[SnapshotSeen]:
        """Return the snapshots of one repository with `verification` set."""
        result, verified = self.find_result(repository, location), self.verified.get(repository, frozenset())

        def mark_one(snapshot: SnapshotSeen) -> SnapshotSeen:
            if (result and result.failure) or self.is_suspect(snapshot):
                return replace(snapshot, verification=VerificationStatus.FAILED)
            if result and not result.skipped and _identify(snapshot) in verified:
                return replace(snapshot, verification=VerificationStatus.PASSED)
            return snapshot

        return [mark_one(snapshot) for snapshot in snapshots]


NO_VERIFICATIONS = Verifications()


def describe_unshared(nodes: Iterable[str]) -> str:
    """Return the failure of a repository in which these nodes cannot see the master's files."""
    return f"{some(sorted(nodes))} cannot read the test file of the elected master, so the storage may not be shared"


def _identify(snapshot: SnapshotSeen) -> str:
    """Simulated snapshots from earlier releases have no UUID."""
    return snapshot.uuid or snapshot.name
