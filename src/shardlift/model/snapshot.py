"""Snapshots, repositories and the schedule for automatic snapshots."""

import re
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from enum import Enum, StrEnum, auto

from shardlift.model.image import Version
from shardlift.model.release_order import is_newer

RUNNING_SNAPSHOT = "running_snapshot"
"""The evidence key of an approval wait that names the snapshot which an approval would wait for."""
CREATE_SNAPSHOT = "cluster:admin/snapshot/create"
"""The privilege to take a snapshot, in both engines."""
WEEKDAYS = ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")
FREQUENCIES = ("DAY", *WEEKDAYS)
_PERIOD = re.compile(r"([01]\d|2[0-3]):00 GMT([+-])(0\d|1[0-4]):([0-5]\d)")


class SnapshotState(StrEnum):
    """Snapshot states reported by the engine. A PARTIAL snapshot has missing shards."""

    RUNNING = "IN_PROGRESS"
    SUCCESS = "SUCCESS"
    PARTIAL = "PARTIAL"
    FAILED = "FAILED"


class VerificationStatus(StrEnum):
    """The repository verification status of a snapshot. Only FAILED disqualifies it as a backup."""

    PASSED = "passed"
    FAILED = "failed"
    UNVERIFIED = "unverified"


@dataclass(frozen=True, slots=True)
class VerificationResult:
    """The result of one attempt to verify a repository.

    `failure` is the reason that the engine rejected the repository, and `skipped` is the reason that the verification
    could not run. The verification passed if both are empty.
    """

    location: str
    at: datetime
    failure: str = ""
    skipped: str = ""


@dataclass(frozen=True, slots=True)
class ObservedSnapshot:
    """A snapshot, as reported by the engine.

    Timestamps are None unless its details were fetched, and `ended_at` is also None while it is running. `indices` is
    None unless they were fetched too, because the index names of a large repository take hundreds of megabytes.

    `version`: the engine version that took it, or empty if unknown. Newer Elasticsearch releases report a range, such
    as `8.12.0-8.12.2`.
    `is_own`, `foreign`: Shardlift took it from this cluster, or from a different one.
    `unsafe`: it may contain files from the history that a rollback abandoned.
    `required_version`: the version that a restore may need, if it is from an upgrade or newer than a node.
    """

    name: str
    state: SnapshotState
    indices: tuple[str, ...] | None
    started_at: datetime | None
    ended_at: datetime | None
    shards: int
    failed_shards: int
    version: str = ""
    uuid: str = ""
    foreign: bool = False
    unsafe: bool = False
    verification: VerificationStatus = VerificationStatus.UNVERIFIED
    required_version: str = ""
    repository: str = ""
    is_own: bool = False

    @property
    def lacks_details(self) -> bool:
        """Whether its details have yet to be fetched. A snapshot whose details are unreadable counts as failed."""
        return self.started_at is None and self.state is not SnapshotState.FAILED

    @property
    def is_unreadable(self) -> bool:
        """Whether the repository lists it, but the engine could not read its details."""
        return self.started_at is None and self.state is SnapshotState.FAILED

    def can_restore_into(self, version: Version) -> bool:
        """Return whether this is a complete and trustworthy backup of the cluster, and not too new for `version`.

        The snapshot must have its marks, as it does in the results of `SnapshotService`.
        """
        is_trusted = not (self.foreign or self.unsafe or self.verification is VerificationStatus.FAILED)
        return self.state is SnapshotState.SUCCESS and is_trusted and not self.needs_newer_version(version)

    def needs_newer_version(self, version: Version) -> bool:
        try:
            return is_newer(Version.parse(self.required_version or self.version), version)
        except ValueError:  # its version is unknown
            return False


@dataclass(frozen=True, slots=True)
class RunningSnapshot:
    """The progress of a snapshot. `policy` is the SLM or SM policy that has started it, if any.

    The byte counts cover only the shards that have started, and only the files that the repository does not have yet.
    """

    name: str
    repository: str
    shards_done: int = 0
    shards: int = 0
    done_bytes: int = 0
    total_bytes: int = 0
    policy: str = ""


@dataclass(frozen=True, slots=True)
class Restore:
    """The snapshot that an index was restored from. `index` is its name in that snapshot."""

    at: datetime
    repository: str
    snapshot: str
    index: str


class RepositoryWriter(Enum):
    """Who has last written to a repository.

    OTHER_CLUSTER: the latest snapshot that Shardlift has marked is another cluster's, whatever has followed it.
    OTHER_TOOL: the latest snapshot has no mark, so it can belong to any cluster.
    """

    UNKNOWN = auto()
    NOBODY = auto()
    THIS_CLUSTER = auto()
    OTHER_CLUSTER = auto()
    OTHER_TOOL = auto()


@dataclass(frozen=True, slots=True)
class ObservedRepository:
    """A snapshot repository, as reported by the engine.

    `problem`: why an attempt to read it was incomplete.
    `unsafe`: new snapshots in it may reuse files from the history that a rollback abandoned.
    `verification`: the latest recorded result, if any.
    `unverified`: it holds an index backup that no verification has covered.
    `type`: the engine's name for its storage, such as `fs` or `s3`.
    `is_broken`: the engine has failed to list its snapshots. `problem` has the error.
    `has_policy`: one of the cluster's SLM or SM policies writes to it.
    `is_for_some_indices`: each of those policies saves only a selection of the indices.
    `is_remote_store`: OpenSearch keeps its live segments, translogs or cluster state in it.
    `location`: its storage location. It is read only if the cluster has verification results or rollbacks.
    """

    name: str
    read_only: bool = False
    problem: str = ""
    unsafe: bool = False
    verification: VerificationResult | None = None
    unverified: bool = False
    type: str = "fs"
    is_broken: bool = False
    has_policy: bool = False
    writer: RepositoryWriter = RepositoryWriter.UNKNOWN
    location: str = ""
    is_for_some_indices: bool = False
    is_remote_store: bool = False

    @property
    def is_source_only(self) -> bool:
        """Whether its snapshots restore only the documents' `_source`, and no searchable index."""
        return self.type == "source"

    @property
    def can_receive_backups(self) -> bool:
        return not (self.read_only or self.is_source_only or self.is_remote_store)

    @property
    def has_passed_verification(self) -> bool:
        return bool(self.verification and not (self.verification.failure or self.verification.skipped))

    @property
    def has_failed_verification(self) -> bool:
        """Whether the repository failed its latest verification."""
        return bool(self.verification and self.verification.failure)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot with the metadata that Shardlift has stored. `id` is derived from the cluster and name.

    `skipped`: the objects that could not be saved with it. Only set for a snapshot that was just started.
    `verification_error`: why the repository's latest verification failed or could not run.
    `archive`: the read-only repository that has held it since a rotation, if any.
    `needs_watch`: it is running, and could fill a data disk. This process cancels it if it stops watching that disk.
    """

    id: str
    description: str
    automatic: bool
    observed: ObservedSnapshot
    skipped: tuple[str, ...] = ()
    verification_error: str = ""
    archive: str = ""
    needs_watch: bool = False


@dataclass(frozen=True, slots=True)
class SnapshotSettings:
    """The snapshot configuration of a cluster.

    `enabled` turns the snapshot feature on. `bucket` is the chosen repository, if the cluster has one of that name.
    `base_path` and `agency` are only reported back to clients.
    `max_snapshot_rate` and `max_restore_rate` are in bytes per second per node, such as `40mb`, or empty for the
    engine's default.

    The remaining fields configure automatic snapshots, which are taken while `automatic` is true. `period` is a full
    hour with a time zone, such as `02:00 GMT+08:00`.
    """

    enabled: bool = False
    bucket: str = ""
    base_path: str = ""
    agency: str = ""
    max_snapshot_rate: str = ""
    max_restore_rate: str = ""
    automatic: bool = False
    indices: str = "*"
    prefix: str = "snapshot"
    period: str = "00:00 GMT+08:00"
    keep_days: int = 7
    frequency: str = "DAY"

    def get_last_due_time(self, now: datetime) -> datetime:
        """Return the latest time, at or before `now`, when an automatic snapshot was due."""
        hour, zone = parse_period(self.period)
        local = now.astimezone(zone)
        due = local.replace(hour=hour, minute=0, second=0, microsecond=0)
        if due > local:
            due -= timedelta(days=1)
        if self.frequency in WEEKDAYS:
            due -= timedelta(days=(due.weekday() - WEEKDAYS.index(self.frequency)) % 7)
        return due


def parse_period(text: str) -> tuple[int, timezone]:
    """Parse `HH:00 GMT+HH:MM` into an hour and a time zone. Raises ValueError for any other format."""
    match = _PERIOD.fullmatch(text)
    if match is None:
        raise ValueError("expected a full hour with a time zone, such as 02:00 GMT+08:00")
    offset = timedelta(hours=int(match[3]), minutes=int(match[4]))
    return int(match[1]), timezone(-offset if match[2] == "-" else offset)
