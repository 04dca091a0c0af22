"""Recorded results of repository verifications, and the snapshots that they disqualify as backups.

The engines report `SUCCESS` for a snapshot even if each node wrote its shards to a separate, unshared directory.
Repository verification detects this problem. A read-only check cannot run the verification, which writes test files, so
it uses the recorded result instead.

Repairing a repository does not fix the snapshots taken while it was broken, and the time at which it broke is unknown.
Every snapshot since the last successful verification therefore stays suspect. These snapshots are tracked by UUID
rather than by timestamp, because Shardlift's clock and the cluster's clock can differ.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from shardlift.messages.formatting import format_names
from shardlift.model.abandoned_history import DIRECTORY_PREFIX
from shardlift.model.snapshot import ObservedSnapshot, VerificationResult, VerificationStatus


@dataclass(frozen=True, slots=True)
class Verifications:
    """The repository verification records of a cluster.

    `results`: the latest result, by repository name.
    `verified`: the snapshots covered by the last successful verification, by repository name.
    `suspect`: the snapshots that may have been taken while their repository was broken.
    """

    results: Mapping[str, VerificationResult] = field(default_factory=dict)
    verified: Mapping[str, frozenset[str]] = field(default_factory=dict)
    suspect: frozenset[str] = frozenset()

    def find_result(self, repository: str, location: str) -> VerificationResult | None:
        """Return a repository's latest verification result, or None if there is none for its current location.

        The result stays valid if Shardlift has switched the repository to a subdirectory after a rollback, because the
        underlying storage is the same.
        """
        result = self.results.get(repository)
        if result and (location == result.location or location.startswith(f"{result.location}/{DIRECTORY_PREFIX}")):
            return result
        return None

    def add_result(
        self, repository: str, result: VerificationResult, snapshots: Iterable[ObservedSnapshot]
    ) -> Verifications:
        """Return a copy of these records with a new verification result added.

        `snapshots` lists the snapshots that existed when the verification started.
        """
        previous = self.find_result(repository, result.location)
        failed_before = previous.failure if previous else ""
        if result.skipped:  # only a successful verification clears a failure
            return replace(self, results={**self.results, repository: replace(result, failure=failed_before)})
        present = frozenset(map(_get_snapshot_key, snapshots))
        verified = self.verified.get(repository, frozenset())
        suspect = self.suspect | (present - verified) if result.failure or failed_before else self.suspect
        return Verifications(
            {**self.results, repository: result},
            {**self.verified, repository: verified if result.failure else present - suspect},
            suspect,
        )

    def add_snapshot(self, repository: str, snapshot: ObservedSnapshot) -> Verifications:
        """Return a copy of these records in which the latest verification result also covers a new snapshot.

        The snapshot must have started immediately after that verification of the repository.
        """
        result = self.results.get(repository)
        new = frozenset({_get_snapshot_key(snapshot)})
        if result and result.failure:
            return replace(self, suspect=self.suspect | new)
        if result is None or result.skipped:
            return self
        return replace(self, verified={**self.verified, repository: new.union(self.verified.get(repository, ()))})

    def is_suspect(self, snapshot: ObservedSnapshot) -> bool:
        return _get_snapshot_key(snapshot) in self.suspect

    def mark_snapshots(
        self, repository: str, location: str, snapshots: Iterable[ObservedSnapshot]
    ) -> list[ObservedSnapshot]:
        """Return the snapshots of one repository with `verification` set."""
        result = self.find_result(repository, location)
        verified = self.verified.get(repository, frozenset())

        def mark_snapshot(snapshot: ObservedSnapshot) -> ObservedSnapshot:
            if (result and result.failure) or self.is_suspect(snapshot):
                return replace(snapshot, verification=VerificationStatus.FAILED)
            if result and not result.skipped and _get_snapshot_key(snapshot) in verified:
                return replace(snapshot, verification=VerificationStatus.PASSED)
            return snapshot

        return [mark_snapshot(snapshot) for snapshot in snapshots]


NO_VERIFICATIONS = Verifications()


def describe_unshared_storage(nodes: Iterable[str]) -> str:
    """Return the error message for a repository where the given nodes cannot see the master's files."""
    return (
        f"{format_names(sorted(nodes))} cannot read the test file of the elected master, "
        "so the storage may not be shared"
    )


def _get_snapshot_key(snapshot: ObservedSnapshot) -> str:
    """Return the key that identifies a snapshot, which is normally its UUID.

    Simulated snapshots from earlier Shardlift releases have no UUID, so their name is used instead.
    """
    return snapshot.uuid or snapshot.name
